// The failures of several queues in one table, by task and exception.
import { useApi } from "../api";
import { counted } from "../format";
import { Card } from "../ui/layout";
import { Empty, Load } from "../ui/states";
import { type Column, Table } from "../ui/table";
import { countColumns, ExceptionName, openFailure, type QueueFailure } from "./board";
import { queueLink } from "./links";
import type { Summary } from "./search";

/** The limit of gateway/console/routes/queues.py. */
const QUEUES_MAX = 20;
/** The page of a queue has the rarer kinds, so that one queue cannot push the others out of sight. */
const KINDS_MAX = 5;
const REFRESH_MS = 10_000;

/** `problem`: why there is no `summary`. */
type Found = { group: string; summary?: Summary; problem?: string };

/** Splits a name such as "KeyError in shop.pay". The exception of a handler names no task. */
function partsOf({ exception }: QueueFailure): { task?: string; kind: string } {
  const [, type, task, reason] = /^([^:]*?) in ([^:]+)(.*)$/s.exec(exception) ?? [];
  return task ? { task, kind: `${type}${reason}` } : { kind: exception };
}

const QUEUE: Column<QueueFailure> = { title: "Queue", show: ({ group }) => <a href={queueLink(group)}>{group}</a>, class: "name" };
const TASK: Column<QueueFailure> = { title: "Task", show: (row) => partsOf(row).task, class: "name" };
const EXCEPTION: Column<QueueFailure> = { title: "Exception", show: (row) => <ExceptionName row={row} text={partsOf(row).kind} />, class: "clip" };

function remarksOn({ summary, problem }: Found): string[] {
  if (!summary) return [`its failures are unknown: ${problem}`];
  const rarer = Math.max(0, summary.failures.length - KINDS_MAX) + summary.rarer_failures;
  const remarks = rarer ? [`its page has ${counted(rarer, "rarer kind")} of failure`] : [];
  if (summary.hidden.length) remarks.push(`left out, because you may not read them: ${summary.hidden.join(", ")}`);
  return remarks;
}

function FailureTable({ found }: { found: Found[] }) {
  const rows = found.flatMap(({ group, summary }) => summary?.failures.slice(0, KINDS_MAX).map((failure) => ({ ...failure, group })) ?? []);
  const hasTasks = rows.some((row) => partsOf(row).task);
  return (
    <div class="jobs failures">
      <Table
        rows={rows}
        columns={[QUEUE, ...(hasTasks ? [TASK] : []), EXCEPTION, ...countColumns(rows)]}
        id={(row) => JSON.stringify([row.group, row.exception])}
        open={openFailure}
        empty={<Empty title="No failures to show">A failure leaves this list when its job succeeds, or is cancelled or discarded.</Empty>}
      />
      {found.flatMap((one) =>
        remarksOn(one).map((remark) => (
          <p key={one.group + remark} class="muted remark">
            <a href={queueLink(one.group)}>{one.group}</a>: {remark}
          </p>
        )),
      )}
    </div>
  );
}

/** `groups`: at least one, with the most urgent first. */
export function QueueFailures({ groups }: { groups: string[] }) {
  const asked = groups.slice(0, QUEUES_MAX);
  // Sorted, so that a new order of urgency does not load the table anew.
  const found = useApi<Found[]>("queues/failures", { group: [...asked].sort() }, REFRESH_MS);
  const rest = groups.length - asked.length;
  return (
    <Card title="Failures of jobs" actions={rest > 0 && <span class="muted">without {counted(rest, "further queue")}</span>}>
      <Load from={found}>{(rows) => <FailureTable found={asked.flatMap((group) => rows.filter((row) => row.group === group))} />}</Load>
    </Card>
  );
}
