// One page of jobs. A column appears only if a row has something for it.
import { ChevronDown, ChevronRight } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { counted } from "../format";
import { RecordDetails } from "../records/details";
import { Preview } from "../records/table";
import { argumentsOf } from "../records/task";
import { setQuery, useRoute, withQuery } from "../router";
import { useSession } from "../session";
import { Empty, Load, Notice } from "../ui/states";
import { type Column, Table } from "../ui/table";
import { JobActions } from "./actions";
import { StateBadge, When } from "./facts";
import { queueLink } from "./links";
import { attemptOf, type Filter, idOf, type Job, nameOf, placeOf, useJobs } from "./search";

function keyOf(job: Job) {
  return (
    <>
      <Preview {...job.key} />
      <small class="muted" title={nameOf(job)}>
        {nameOf(job)}
      </small>
    </>
  );
}

function contentOf({ task, value }: Job) {
  if (!task) return <Preview {...value} />;
  return (
    <>
      <b>{task.name}</b> <small>{task.args ? <code>{argumentsOf(task)}</code> : <Preview {...value} />}</small>
    </>
  );
}

function exceptionOf({ exception }: Job) {
  const [type, ...message] = exception?.split(":") ?? [];
  return (
    exception && (
      <span title={exception}>
        <span class="bad">{type}</span> <small>{message.join(":")}</small>
      </span>
    )
  );
}

type Ticks = { ticked: Job[]; setTicked: (jobs: Job[]) => void };

function ticksOf(jobs: Job[], { ticked, setTicked }: Ticks): Column<Job> {
  const ids = new Set(ticked.map(idOf));
  function box(label: string, own: Job[]) {
    const isTicked = own.every((job) => ids.has(idOf(job)));
    const toggle = () => setTicked(jobs.filter((job) => (own.includes(job) ? !isTicked : ids.has(idOf(job)))));
    return (
      <label>
        <input type="checkbox" aria-label={label} checked={isTicked} onChange={toggle} />
      </label>
    );
  }
  return { title: "Ticked", head: box("Tick this page", jobs), show: (job) => box(`Tick ${nameOf(job)}`, [job]), class: "tick" };
}

function Rows({ group, jobs, mayAct, ...ticks }: { group: string; jobs: Job[]; mayAct: boolean } & Ticks) {
  const isReadOnly = useSession().read_only;
  // Only rows that are on the screen stay ticked, and they have their present states.
  useEffect(() => ticks.setTicked(jobs.filter((job) => ticks.ticked.some((one) => idOf(one) === idOf(job)))), [jobs]);
  useEffect(() => () => ticks.setTicked([]), []);
  const { open } = useRoute().query;
  const isOpen = (job: Job) => nameOf(job) === open;
  const toggle = (job: Job) => setQuery({ open: isOpen(job) ? "" : nameOf(job) });
  const opener = (job: Job) => (
    <button type="button" class="link" aria-expanded={isOpen(job)} onClick={() => toggle(job)}>
      {isOpen(job) ? <ChevronDown /> : <ChevronRight />}
      <StateBadge state={job.state} job={job} />
    </button>
  );
  const actions = (job: Job) => (
    <div class="row end">
      <JobActions filter={{ group, ...placeOf(job.letter ?? job) }} states={[job.state]} job={job} />
    </div>
  );
  const columns: (Column<Job> | false)[] = [
    mayAct && !isReadOnly && ticksOf(jobs, ticks),
    { title: "State", show: opener },
    { title: "Key", show: keyOf, class: "clip key" },
    { title: jobs.every((job) => job.task) ? "Task" : "Value", show: contentOf, class: "clip third" },
    jobs.some((job) => job.exception) && { title: "Last exception", show: exceptionOf, class: "clip third" },
    { title: "Attempt", show: attemptOf, class: "right attempt", minor: true },
    jobs.some((job) => job.worker) && { title: "Worker", show: ({ worker }) => worker && <span title={worker}>{worker}</span>, class: "clip task" },
    { title: "When", show: (job) => <When group={group} job={job} />, class: "when" },
    mayAct && { title: "Actions", show: actions, class: "right" },
  ];
  const details = (job: Job) => isOpen(job) && <RecordDetails key={job.state + job.attempt} {...placeOf(job.letter ?? job)} group={group} />;
  return <Table rows={jobs} columns={columns.filter((column) => column !== false)} id={idOf} open={toggle} below={details} />;
}

const ORDERS: Record<string, string> = { dead: "the newest first", delayed: "the next one first", retrying: "the next one first" };

export function JobTable({ filter, mayAct, ...ticks }: { filter: Filter; mayAct: boolean } & Ticks) {
  const [starts, setStarts] = useState<string[]>([]);
  const found = useJobs(filter, starts.at(-1));
  const { group, state, search, key, exception, topic } = filter;
  const order = state && ORDERS[state];
  const allStates = search && state && <a href={withQuery(queueLink(group, "all"), { search, key, exception, topic })}>Search all states</a>;
  return (
    <Load from={found}>
      {({ jobs, next, searched, stopped_early }) => (
        <div class="jobs">
          {stopped_early && next && !found.searching && (
            <Notice tone="warn" title={`The search has stopped early${searched ? `, after reading ${counted(searched, "job")}` : ""}`}>
              Jobs that it has not read may {search || key ? "match, too" : "belong here"}.{" "}
              <button type="button" class="link" onClick={() => setStarts([...starts, next])}>
                Search further
              </button>
            </Notice>
          )}
          <Rows group={group} jobs={jobs} mayAct={mayAct} {...ticks} />
          {!jobs.length && !next && (
            <Empty title={`No ${starts.length ? "further " : ""}${state ?? ""} jobs${search ? ` contain “${search}”` : ""}`}>
              {key && "The whole key must match. "}Finished jobs are not listed; their topic has the records. {allStates}
            </Empty>
          )}
          <div class="pager">
            <span>
              {counted(jobs.length, "job")}
              {found.searching ? " so far; searching…" : order && jobs.length > 1 && `, ${order}`}
            </span>
            {(jobs.length > 0 || next) && allStates}
            <button type="button" disabled={!starts.length} onClick={() => setStarts(starts.slice(0, -1))}>
              Previous
            </button>
            <button type="button" disabled={!next || found.searching} onClick={() => next && setStarts([...starts, next])}>
              Next
            </button>
          </div>
        </div>
      )}
    </Load>
  );
}
