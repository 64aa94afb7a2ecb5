// The facts and buttons of a schedule, for the list of schedules and for its own page.
import { change } from "../api";
import { counted, fromNow, second } from "../format";
import { go } from "../router";
import { Action } from "../ui/forms";
import { Stats } from "../ui/layout";
import { Losses } from "../ui/losses";
import { Notice } from "../ui/states";
import { GroupStatus } from "../views/groups";

type Run = { due_ms: number; is_manual: boolean; state: string; exception: string | null };
/** With a `problem`, the fields after it are missing. */
export type Schedule = {
  name: string;
  group: string;
  status: string;
  problem?: string;
  rule?: string;
  next_ms?: number;
  last?: Run | null;
  succeeded_ms?: number | null;
  deadline_ms?: number;
  notices?: { code: string; reason: string; action: string }[];
  processes?: number;
  open_letters?: number;
  may_run?: boolean;
  may_remove?: boolean;
};

function reasonOf({ status, problem, last, open_letters = 0, deadline_ms }: Schedule): string | undefined {
  if (status === "stopped") return "no process runs it";
  if (status === "late") return last?.state === "running" ? "the last run still goes on" : "no process has begun its run";
  if (status === "failing") return last?.exception ?? (open_letters ? counted(open_letters, "dead letter") : "see the notice above");
  if (status === "overdue") return `no success by ${second(deadline_ms ?? 0)}`;
  return problem;
}

export function Status({ row }: { row: Schedule }) {
  const reason = reasonOf(row);
  return (
    <>
      <GroupStatus status={row.status} />
      <br />
      <small class="muted" title={reason}>
        {reason}
      </small>
    </>
  );
}

export function Time({ timeMs, note = "" }: { timeMs: number; note?: string }) {
  return (
    <>
      {second(timeMs)}
      <br />
      <small class="muted">{fromNow(timeMs) + note}</small>
    </>
  );
}

export function LastRun({ last }: Schedule) {
  return last ? <Time timeMs={last.due_ms} note={`, ${last.is_manual ? "manual, " : ""}${last.state}`} /> : "–";
}

type ButtonProps = { row: Schedule; look?: "primary" | "small" };

export function RunNow({ row: { name, status, processes, may_run = false }, look }: ButtonProps) {
  const run = () => change("schedule/run", { name }).then(() => `Added a run of ${name}.`);
  return (
    <Action label="Run now" title={`Run ${name}`} look={look} allowed={may_run} submit="Run" run={run}>
      <p>
        The function gets the present time. The next tick stays as it is.{!processes && " The run waits until a process starts."}
        {status === "paused" && " The run waits until the schedule is resumed."}
      </p>
    </Action>
  );
}

export function Remove({ row: { name, group, processes, may_remove = false }, look }: ButtonProps) {
  const remove = () => change("schedule/remove", { name }).then(() => go("schedules"));
  return (
    <Action label="Remove" title={`Remove ${name}`} look={look} danger allowed={may_remove && !processes} submit="Remove" run={remove}>
      <p>This deletes its topic, its group and its dead letters. If a process starts it again, it begins anew, without a late run.</p>
      <Losses of="group" query={{ group }} />
    </Action>
  );
}

/** Its coordinator reports the notices of a schedule as problems of its queue, so the page has them already. */
export function ScheduleFacts({ row }: { row: Schedule }) {
  if (row.problem)
    return (
      <Notice tone="warn" title="The rule of this schedule is unknown">
        {row.problem}
      </Notice>
    );
  return (
    <div class="schedule">
      <Stats
        values={{
          Rule: row.rule,
          Status: <Status row={row} />,
          "Last run": <LastRun {...row} />,
          "Last success": row.succeeded_ms ? <Time timeMs={row.succeeded_ms} /> : "–",
          "Next run": row.next_ms ? <Time timeMs={row.next_ms} /> : "–",
        }}
      />
    </div>
  );
}
