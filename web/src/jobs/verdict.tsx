// The overview's verdict on applications. Healthy nodes alone do not make it green.
import type { Resource } from "../api";
import { counted, sum } from "../format";
import { link } from "../router";
import { Notice } from "../ui/states";
import type { Listed, Summary } from "../views/groups";
import { failsNow, hasOpenFailures, hasRecentFailures, queuesOf } from "./activity";
import { QueueFailures } from "./failures";

const NAMES_MAX = 3;

function namesOf(queues: Summary[]): string {
  const names = queues.slice(0, NAMES_MAX).map((row) => row.group);
  if (queues.length > NAMES_MAX) names.push(counted(queues.length - NAMES_MAX, "other queue"));
  return new Intl.ListFormat("en").format(names);
}

/** The newest kind of trouble. The table below has the other counts, and a few seconds lie between the two. */
function factOf(queues: Summary[]): string {
  const failed = sum(queues.map((row) => row.activity?.recent_failed ?? 0));
  const retrying = sum(queues.map((row) => row.activity?.retrying ?? 0));
  if (failed) return `${counted(failed, "attempt")} failed in the last minute.`;
  return retrying ? `${counted(retrying, "job")} will be tried again.` : adviceOnDead(queues);
}

function adviceOnDead(queues: Summary[]): string {
  const dead = sum(queues.map((row) => (row.open_letters ?? 0) + (row.activity?.dying ?? 0)));
  return `Resend or discard ${counted(dead, "dead job")}.`;
}

const SHOW_JOBS = (
  <a class="button" href={link("jobs")}>
    Show jobs
  </a>
);

function FailureNotice({ queues, areNodesHealthy }: { queues: Summary[]; areNodesHealthy: boolean }) {
  const failing = queues.filter(failsNow);
  const isSevere = failing.some((row) => row.status === "failing");
  const title = failing.length ? `Jobs are failing in ${namesOf(failing)}` : `Jobs have failed in ${namesOf(queues)}`;
  return (
    <Notice tone={isSevere ? "bad" : "warn"} title={title} action={SHOW_JOBS}>
      {failing.length ? factOf(failing) : adviceOnDead(queues)} {areNodesHealthy && "The nodes are healthy."}
    </Notice>
  );
}

/** After a bad deployment, workers may also crash before they take a job. */
const standsStill = ({ status }: Summary) => status === "stopped" || status === "stalled";

/** While the nodes have a problem, its banner stands above this, and nothing is green. */
export function Verdict({ groups: { data, error }, areNodesHealthy }: { groups: Resource<Listed>; areNodesHealthy: boolean }) {
  const queues = queuesOf(data?.groups ?? []).filter(hasOpenFailures);
  if (queues.length)
    return (
      <>
        <FailureNotice queues={queues} areNodesHealthy={areNodesHealthy} />
        <QueueFailures groups={queues.map((row) => row.group)} />
      </>
    );
  if (!areNodesHealthy) return null;
  const still = queuesOf(data?.groups ?? []).filter(standsStill);
  if (still.length)
    return (
      <Notice tone="warn" title={`Jobs do not run in ${namesOf(still)}`} action={SHOW_JOBS}>
        The nodes are healthy. The page of a queue says why its jobs wait.
      </Notice>
    );
  if (!data || error) return <Notice tone="accent" title="The nodes are healthy" />;
  const routine = queuesOf(data.groups).filter(hasRecentFailures);
  if (!routine.length) return <Notice tone="good" title="The cluster is healthy" />;
  return (
    <Notice tone="good" title="The cluster is healthy" action={SHOW_JOBS}>
      Most jobs succeed in {namesOf(routine)}. {factOf(routine)}
    </Notice>
  );
}
