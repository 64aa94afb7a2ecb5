// The schedules of chronik.every, with their last and next runs.
import { change, useApi } from "../api";
import { counted, fromNow, second } from "../format";
import { link } from "../router";
import { Action } from "../ui/forms";
import { Card, Page } from "../ui/layout";
import { Losses } from "../ui/losses";
import { Empty, Load, Notice } from "../ui/states";
import { type Column, minor, numbers, Table } from "../ui/table";
import { GroupStatus } from "./groups";

type Run = { due_ms: number; is_manual: boolean; state: string; exception: string | null };
/** With a `problem`, the fields after it are missing. */
type Schedule = {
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

function Status({ row }: { row: Schedule }) {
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

function Time({ timeMs, note = "" }: { timeMs: number; note?: string }) {
  return (
    <>
      {second(timeMs)}
      <br />
      <small class="muted">{fromNow(timeMs) + note}</small>
    </>
  );
}

function Actions({ row: { name, processes, may_run = false, may_remove = false } }: { row: Schedule }) {
  const run = () => change("schedule/run", { name }).then(() => `Added a run of ${name}.`);
  return (
    <div class="row end">
      <Action label="Run now" title={`Run ${name}`} look="small" allowed={may_run} submit="Run" run={run}>
        <p>The function gets the present time. The next tick stays as it is.{!processes && " The run waits until a process starts."}</p>
      </Action>
      <Action
        label="Remove"
        title={`Remove ${name}`}
        look="small"
        danger
        allowed={may_remove && !processes}
        submit="Remove"
        run={() => change("schedule/remove", { name })}
      >
        <p>This deletes its topic, its group and its dead letters. If a process starts it again, it begins anew, without a late run.</p>
        <Losses of="group" query={{ group: `schedule.${name}` }} />
      </Action>
    </div>
  );
}

const COLUMNS: Column<Schedule>[] = [
  {
    title: "Schedule",
    value: (row) => row.name,
    show: (row) => (
      <>
        <a href={link("groups", row.group)}>{row.name}</a>
        <br />
        <small class="muted">{row.rule}</small>
      </>
    ),
  },
  { title: "Status", value: (row) => row.status, show: (row) => <Status row={row} />, class: "clip schedule-status" },
  {
    title: "Last run",
    value: (row) => row.last?.due_ms,
    show: ({ last }) => (last ? <Time timeMs={last.due_ms} note={`, ${last.is_manual ? "manual, " : ""}${last.state}`} /> : "–"),
  },
  {
    title: "Last success",
    value: (row) => row.succeeded_ms ?? undefined,
    show: ({ succeeded_ms }) => (succeeded_ms ? <Time timeMs={succeeded_ms} /> : "–"),
  },
  { title: "Next run", value: (row) => row.next_ms, show: ({ next_ms }) => (next_ms ? <Time timeMs={next_ms} /> : "–") },
  minor(numbers("Processes", (row) => row.processes)),
  { title: "", show: (row) => <Actions row={row} /> },
];

export function Schedules() {
  const found = useApi<{ schedules: Schedule[]; silent: number[] }>("schedules");
  return (
    <Page title="Schedules" about="Functions that run once for each tick. Times are in your browser's zone.">
      <Load from={found}>
        {({ schedules, silent }) => (
          <>
            {silent.length > 0 && (
              <Notice tone="warn" title={`The schedules of node ${silent.join(", ")} are missing`}>
                They appear when another node has taken over.
              </Notice>
            )}
            {schedules.flatMap(({ name, notices = [] }) =>
              notices.map(({ code, reason, action }) => (
                <Notice key={name + code} tone="bad" title={`Schedule ${name}: ${reason}`}>
                  Next step: {action}
                </Notice>
              )),
            )}
            <Card>
              <Table
                rows={schedules}
                columns={COLUMNS}
                id={(row) => row.name}
                search="Search schedules"
                empty={<Empty title="No schedules">Write @chronik.every(…) above a function, and start it with chronik run.</Empty>}
              />
            </Card>
          </>
        )}
      </Load>
    </Page>
  );
}
