// The jobs of a share group: failures by exception, tabs by state, and filters.
import { X } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { count, counted, sentence, sum } from "../format";
import { setQuery, useRoute, withQuery } from "../router";
import { Badge, Card } from "../ui/layout";
import { Empty } from "../ui/states";
import { type Column, Table } from "../ui/table";
import { JobActions, TickedActions } from "./actions";
import { COUNTS_RESTART, FailedCount } from "./failed";
import { queueLink } from "./links";
import type { Failure, Filter, Job, State, Summary } from "./search";
import { JobTable } from "./table";

const STATES: State[] = ["running", "retrying", "delayed", "waiting", "dying", "dead"];
const URGENT: State[] = ["dead", "dying", "retrying"];

export type QueueFailure = Failure & { group: string };

const linkTo = ({ group, exception }: QueueFailure, tab: string) => withQuery(queueLink(group, tab), { exception });
const hasJobs = (row: Failure) => Object.keys(row.states).length > 0;
/** The name of a rejection already has its reason. */
const message = ({ exception, example }: Failure) => (example === exception ? "" : example.slice(exception.split(":")[0]?.length).slice(1));

export const openFailure = (row: QueueFailure) => hasJobs(row) && location.assign(linkTo(row, "all"));

export function ExceptionName({ row, text = row.exception }: { row: QueueFailure; text?: string }) {
  return (
    <>
      {hasJobs(row) ? <a href={linkTo(row, "all")}>{text}</a> : text}{" "}
      <small class="muted" title={row.example}>
        {message(row)}
      </small>
    </>
  );
}

/** A column for each state that one of the failures has. */
export function countColumns(failures: Failure[]): Column<QueueFailure>[] {
  const counts = STATES.filter((state) => failures.some((row) => row.states[state])).map(
    (state): Column<QueueFailure> => ({
      title: sentence(state),
      show: (row) => row.states[state] && <a href={linkTo(row, state)}>{count(row.states[state])}</a>,
      class: "right",
    }),
  );
  if (failures.some((row) => row.failed)) counts.push({ title: "Failed, not kept", show: (row) => <FailedCount failure={row} />, class: "right" });
  return counts;
}

export function Failures({ group, failures, rarer }: { group: string; failures: Failure[]; rarer: number }) {
  return (
    <Card title="Failures" actions={rarer > 0 && <span class="muted">without {counted(rarer, "rarer kind")}</span>}>
      <div class="jobs failures short">
        <Table<QueueFailure>
          rows={failures.map((failure) => ({ ...failure, group }))}
          columns={[{ title: "Exception", show: (row) => <ExceptionName row={row} />, class: "clip" }, ...countColumns(failures)]}
          id={(row) => row.exception}
          open={openFailure}
          empty={<Empty title="No failures to show">Jobs that retry, have failed or are dead appear here, by exception. {COUNTS_RESTART}</Empty>}
        />
      </div>
    </Card>
  );
}

export function Board({ group, summary, mayAct }: { group: string; summary: Summary; mayAct: boolean }) {
  const { path, query } = useRoute();
  const { search, key, exception, topic, partition, offset } = query;
  const [typed, setTyped] = useState(search ?? "");
  const [ticked, setTicked] = useState<Job[]>([]);
  useEffect(() => setTyped(search ?? ""), [search]);
  const [firstTab] = useState(URGENT.find((state) => summary.states[state]) ?? "all");
  const state = STATES.find((one) => one === (path[2] ?? firstTab));
  const filter: Filter = { group, state, search, key, exception, topic, partition, offset };
  const counts: Partial<Summary["states"]> = exception ? (summary.failures.find((row) => row.exception === exception)?.states ?? {}) : summary.states;
  /** Text in the search field narrows an action, also before Find is pressed. */
  const wanted = { ...filter, search: typed.trim() || search };
  const kept = { search: wanted.search, key, exception, topic: offset ? undefined : topic };

  function tab(own?: State) {
    const jobs = own ? counts[own] : sum(Object.values(counts));
    const isUrgent = own && jobs && URGENT.includes(own);
    return (
      <a key={own} href={withQuery(queueLink(group, own ?? "all"), kept)} aria-current={own === state ? "page" : undefined}>
        {sentence(own ?? "all")}{" "}
        {!search && !kept.key && !kept.topic && jobs !== null && <Badge tone={isUrgent ? "bad" : "plain"}>{count(jobs ?? 0)}</Badge>}
      </a>
    );
  }
  return (
    <section class="card board" aria-label="Jobs">
      <nav class="tabs" aria-label="States">
        {tab()}
        {STATES.filter((one) => one !== "dying" || counts.dying || one === state).map(tab)}
      </nav>
      <div class="toolbar">
        <Filters filter={filter} topics={summary.topics} typed={typed} setTyped={setTyped} />
        <div class="row">
          {ticked.length > 0 ? (
            <TickedActions filter={wanted} ticked={ticked} />
          ) : (
            mayAct && !offset && <JobActions filter={wanted} states={state ? [state] : STATES.filter((one) => counts[one])} />
          )}
        </div>
      </div>
      <JobTable key={JSON.stringify(filter)} filter={filter} mayAct={mayAct} ticked={ticked} setTicked={setTicked} />
    </section>
  );
}

type FiltersProps = { filter: Filter; topics: string[]; typed: string; setTyped: (text: string) => void };

function Filters({ filter: { key, exception, topic, partition, offset }, topics, typed, setTyped }: FiltersProps) {
  function find(event: Event) {
    event.preventDefault();
    const oneJob = offset ? { topic: "", partition: "", offset: "" } : {};
    setQuery({ search: typed.trim(), ...oneJob });
  }
  function edit(text: string) {
    setTyped(text);
    if (!text) setQuery({ search: "" });
  }
  const chip = (text: string, cleared: Record<string, string>) => (
    <button type="button" aria-pressed="true" title="Remove this filter" onClick={() => setQuery(cleared)}>
      {text} <X />
    </button>
  );
  return (
    <form class="row" onSubmit={find}>
      <input
        type="search"
        aria-label="Search jobs"
        placeholder="Part of a key, task or value"
        value={typed}
        onInput={(event) => edit(event.currentTarget.value)}
        spellcheck={false}
      />
      <button type="submit">Find</button>
      {topics.length > 1 && !offset && (
        <select name="topic" aria-label="Only the topic" value={topic ?? ""} onChange={(event) => setQuery({ topic: event.currentTarget.value })}>
          <option value="">All topics</option>
          {topics.map((name) => (
            <option key={name}>{name}</option>
          ))}
        </select>
      )}
      {key && chip(key, { key: "" })}
      {exception && chip(exception, { exception: "" })}
      {offset && chip(`${topic}:${partition}:${offset}`, { topic: "", partition: "", offset: "" })}
    </form>
  );
}
