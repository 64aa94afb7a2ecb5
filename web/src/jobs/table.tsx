// One page of jobs. A column appears only if a row has something for it.
import { ChevronDown, ChevronRight } from "lucide-preact";
import { useState } from "preact/hooks";
import { counted } from "../format";
import { RecordDetails } from "../records/details";
import { Preview } from "../records/table";
import { argumentsOf } from "../records/task";
import { setQuery, useRoute } from "../router";
import { Empty, Load } from "../ui/states";
import { type Column, Table } from "../ui/table";
import { JobActions } from "./actions";
import { StateBadge, When } from "./facts";
import { type Filter, type Job, nameOf, placeOf, useJobs } from "./search";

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

function Rows({ group, jobs, mayAct }: { group: string; jobs: Job[]; mayAct: boolean }) {
  const { open } = useRoute().query;
  const isOpen = (job: Job) => nameOf(job) === open;
  const toggle = (job: Job) => setQuery({ open: isOpen(job) ? "" : nameOf(job) });
  const opener = (job: Job) => (
    <button type="button" class="link" aria-expanded={isOpen(job)} onClick={() => toggle(job)}>
      {isOpen(job) ? <ChevronDown /> : <ChevronRight />}
      <StateBadge state={job.state} />
    </button>
  );
  const actions = (job: Job) => (
    <div class="row end">
      <JobActions filter={{ group, ...placeOf(job.letter ?? job) }} states={[job.state]} job={job} />
    </div>
  );
  const columns: (Column<Job> | false)[] = [
    { title: "State", show: opener },
    { title: "Key", show: keyOf, class: "clip key" },
    { title: "Value", show: contentOf, class: "clip third" },
    jobs.some((job) => job.exception) && { title: "Last exception", show: exceptionOf, class: "clip third" },
    { title: "Attempt", show: (job) => job.attempt, class: "right", minor: true },
    jobs.some((job) => job.worker) && { title: "Worker", show: ({ worker }) => worker && <span title={worker}>{worker}</span>, class: "clip task" },
    { title: "When", show: (job) => <When group={group} job={job} />, class: "when" },
    mayAct && { title: "Actions", show: actions, class: "right" },
  ];
  const details = (job: Job) => isOpen(job) && <RecordDetails key={job.state + job.attempt} {...placeOf(job.letter ?? job)} group={group} />;
  return (
    <Table rows={jobs} columns={columns.filter((column) => column !== false)} id={(job) => nameOf(job.letter ?? job)} open={toggle} below={details} />
  );
}

export function JobTable({ filter, mayAct }: { filter: Filter; mayAct: boolean }) {
  const [starts, setStarts] = useState<string[]>([]);
  const found = useJobs(filter, starts.at(-1));
  return (
    <Load from={found}>
      {({ jobs, next }) => (
        <div class="jobs">
          <Rows group={filter.group} jobs={jobs} mayAct={mayAct} />
          {!jobs.length && !next && (
            <Empty title={`No ${filter.state ?? ""} jobs`}>
              {filter.key && "The whole key must match. "}Finished jobs are not listed; their topic has the records.
            </Empty>
          )}
          <div class="pager">
            <span>
              {counted(jobs.length, "job")}
              {found.searching && " so far; searching…"}
            </span>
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
