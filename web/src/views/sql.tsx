import { Link, Play, Square } from "lucide-preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { useApi } from "../api";
import { bytes, count, counted, millis, sentence } from "../format";
import { setQuery, useRoute } from "../router";
import { type Progress, useQuery } from "../sql/query";
import { Results } from "../sql/results";
import { Tables } from "../sql/tables";
import { Copyable } from "../ui/copy";
import { Card, Page } from "../ui/layout";
import { Empty, Failure, Load, Notice } from "../ui/states";

type Limits = { seconds: number; memory_bytes: number; rows: number };
/** `obstacle`: why this user can run no query here. */
type Service = { obstacle: { message: string; hint: string } | null; sandboxed: boolean; limits: Limits };

export function Sql() {
  const service = useApi<Service>("sql", {}, 0);
  return (
    <Page title="SQL" about="Each topic is a table. A query reads with your rights, and changes nothing.">
      <Load from={service}>
        {({ obstacle, sandboxed, limits }) =>
          obstacle ? (
            <Notice tone="warn" title={obstacle.message}>
              {sentence(obstacle.hint)}
            </Notice>
          ) : (
            <>
              {!sandboxed && (
                <Notice tone="warn" title="Queries run without a sandbox on this system">
                  Only DuckDB's own settings keep them from your files. Run no query that you do not trust.
                </Notice>
              )}
              <Workbench limits={limits} />
            </>
          )
        }
      </Load>
    </Page>
  );
}

function progressText(progress?: Progress): string {
  if (progress?.waiting) return "Waiting for other queries to end";
  return progress?.total ? `${count(progress.done)} of about ${counted(progress.total, "record")}` : "Running";
}

/** The URL holds the query, but only the user starts it: a link may come from anybody. */
function Workbench({ limits }: { limits: Limits }) {
  const { query: linked = "", sample } = useRoute().query;
  const editor = useRef<HTMLTextAreaElement>(null);
  const [shared, setShared] = useState("");
  const { running, progress, result, error, stopped, run, stop } = useQuery();
  useLayoutEffect(() => {
    if (editor.current) editor.current.value = linked;
  }, [linked]);

  /** Not at each key: browsers limit how often a page may change its URL. */
  function remember(): string {
    const query = editor.current?.value ?? "";
    setQuery({ query });
    return query;
  }
  function submit(event: Event) {
    event.preventDefault();
    if (!running && editor.current?.reportValidity()) run(remember(), sample === "all");
  }
  function share() {
    remember();
    setShared(location.href);
  }
  function insert(text: string, whole = text) {
    const field = editor.current;
    field?.focus();
    field?.setRangeText(field.value.trim() ? text : whole, field.selectionStart, field.selectionEnd, "end");
  }

  return (
    <div class="workbench">
      <div class="stack">
        <Card>
          <form onSubmit={submit}>
            <textarea
              ref={editor}
              aria-label="Query"
              rows={7}
              required
              spellcheck={false}
              autocapitalize="off"
              placeholder={"select status, count(*) from orders\nwhere _timestamp > now() - interval 1 hour\ngroup by 1"}
              onInput={() => setShared("")}
              onBlur={remember}
              onKeyDown={(event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && submit(event)}
            />
            <div class="toolbar search">
              <button type="submit" class="primary" disabled={running} title="Ctrl+Enter">
                <Play />
                Run
              </button>
              <button type="button" disabled={!running} onClick={stop}>
                <Square />
                Stop
              </button>
              <button type="button" onClick={share}>
                <Link />
                Link
              </button>
              <label class="row" title="Finds rare fields of plain JSON, but reads the topics twice">
                <input type="checkbox" checked={sample === "all"} onChange={() => setQuery({ sample: sample === "all" ? "" : "all" })} />
                Sample all records
              </label>
              <small class="muted aside">
                One SELECT, with at most {millis(1000 * limits.seconds)}, {bytes(limits.memory_bytes)} and {count(limits.rows)} rows
              </small>
            </div>
          </form>
          {shared && (
            <div class="toolbar">
              <Copyable text={shared} what="the link" />
            </div>
          )}
        </Card>
        {running && (
          <div class="card toolbar">
            <progress aria-label="Progress of the query" max={progress?.total || 1} value={progress?.done ?? 0} />
            <span class="muted">{progressText(progress)}</span>
          </div>
        )}
        {error && (
          <div class="verbatim">
            <Failure error={error} />
          </div>
        )}
        {stopped && <Notice tone="plain" title="The query was stopped" />}
        {result && <Results {...result} />}
        {!running && !error && !stopped && !result && (
          <Empty title="No result yet">{linked ? "Read the query, then run it." : "Write a query, or choose a topic."}</Empty>
        )}
      </div>
      <Tables insert={insert} />
    </div>
  );
}
