import { Link, Play, Square } from "lucide-preact";
import { useState } from "preact/hooks";
import { useApi } from "../api";
import { bytes, count, counted, millis, sentence } from "../format";
import { setQuery, useRoute } from "../router";
import { useSession } from "../session";
import { History, useHistory } from "../sql/history";
import { type Progress, useQuery } from "../sql/query";
import { Results } from "../sql/results";
import { Tables } from "../sql/tables";
import { useEditor } from "../sql/writing";
import { Copyable } from "../ui/copy";
import { Card, Page } from "../ui/layout";
import { Empty, Failure, Load, Notice } from "../ui/states";
import type { Summary } from "./topics";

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
  const { sample } = useRoute().query;
  const topics = useApi<Summary[]>("topics", {}, 0);
  const history = useHistory(useSession().user);
  const [shared, setShared] = useState("");
  const { running, progress, result, error, stopped, run, stop } = useQuery();
  const names = (topics.data ?? []).map((row) => row.topic);
  const writing = useEditor({ topics: names, submit, changed: () => setShared(""), displaced: history.add });
  const { editor, linked } = writing;

  function submit() {
    const query = editor?.text() ?? "";
    if (!query.trim()) editor?.focus();
    if (running || !query.trim()) return;
    writing.remember(query);
    history.add(query);
    run(query, sample === "all");
  }
  function share() {
    writing.remember(editor?.text() ?? "");
    setShared(location.href);
  }
  function insert(text: string, whole = text) {
    editor?.insert(editor.text().trim() ? text : whole);
    editor?.focus();
  }
  function choose(query: string) {
    writing.replace(query);
    editor?.focus();
  }

  return (
    <div class="workbench">
      <div class="stack">
        <Card>
          <div class="editor" ref={writing.host} />
          <div class="toolbar search">
            <button type="button" class="primary" onClick={submit} disabled={running || !editor} title="Ctrl+Enter">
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
          {shared && (
            <div class="toolbar">
              <Copyable text={shared} what="the link" />
            </div>
          )}
        </Card>
        {writing.error && <Failure error={writing.error} />}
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
      <div class="stack">
        <Tables topics={topics} insert={insert} />
        <History queries={history.queries} choose={choose} clear={history.clear} />
      </div>
    </div>
  );
}
