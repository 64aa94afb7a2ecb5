// The state of a job in words, for lists and for the details of a record.
import { useApi } from "../api";
import { fromNow, second } from "../format";
import type { Long } from "../json";
import type { Place } from "../records/search";
import { link } from "../router";
import { Badge, type Tone } from "../ui/layout";
import { Load } from "../ui/states";
import { attemptOf, type Facts, jobLink } from "./search";

const TONES: Record<string, Tone> = { running: "accent", retrying: "warn", dying: "bad", dead: "bad", open: "bad" };

export function StateBadge({ state, job }: { state: string; job?: Facts }) {
  const shown = job?.has_begun === false ? "fetched" : state;
  return <Badge tone={TONES[shown]}>{shown}</Badge>;
}

function Time({ word, ms }: { word: string; ms: Long }) {
  return (
    <>
      {word} {fromNow(ms)} <small class="muted">{second(ms)}</small>
    </>
  );
}

export function When({ group, job }: { group: string; job: Facts }) {
  if (job.blocked_by !== null)
    return (
      <a href={jobLink(group, { ...job, offset: job.blocked_by })} title="Show the job that holds its key">
        after job {job.blocked_by}
      </a>
    );
  if (job.since_ms) return <Time word={job.state === "dead" ? "died" : "taken"} ms={job.since_ms} />;
  if (job.due_ms) return <Time word="due" ms={job.due_ms} />;
  return job.state === "dying" ? "–" : "due now";
}

type InGroup = { group: string; state: string; job?: Facts; problem?: string };

/** The state of a record in each group that reads its topic. */
export function GroupStates(wanted: Place & { group?: string }) {
  function line({ group, state, job, problem }: InGroup) {
    return (
      <div key={group} class="field">
        <p>
          <a href={job ? jobLink(group, job) : link("groups", group)}>{group}</a> <StateBadge state={state} job={job} /> {problem}
          {job?.attempt && `attempt ${attemptOf(job)}, `}
          {job && <When group={group} job={job} />}
          {job?.worker && ` by ${job.worker}`}
        </p>
        {job?.exception && <pre class="traceback">{job.traceback ?? job.exception}</pre>}
      </div>
    );
  }
  return (
    <Load from={useApi<InGroup[]>("groups/of-record", wanted, 0)}>
      {(groups) =>
        groups.length > 0 && (
          <section class="field" aria-label="State in each group">
            <b>State in each group</b>
            {groups.map(line)}
          </section>
        )
      }
    </Load>
  );
}
