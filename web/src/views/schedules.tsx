// The schedules of chronik.every, with their last and next runs.

import { useApi } from "../api";
import { WithLinks } from "../health/messages";
import { queueLink } from "../jobs/links";
import { LastRun, Remove, RunNow, type Schedule, Status, Time } from "../jobs/schedule";
import { Card, Page } from "../ui/layout";
import { Empty, Load, Notice } from "../ui/states";
import { type Column, minor, numbers, Table } from "../ui/table";

function Actions({ row }: { row: Schedule }) {
  return (
    <div class="row end">
      <RunNow row={row} look="small" />
      <Remove row={row} look="small" />
    </div>
  );
}

const COLUMNS: Column<Schedule>[] = [
  {
    title: "Schedule",
    value: (row) => row.name,
    show: (row) => (
      <>
        <a href={queueLink(row.group)}>{row.name}</a>
        <br />
        <small class="muted">{row.rule}</small>
      </>
    ),
  },
  { title: "Status", value: (row) => row.status, show: (row) => <Status row={row} />, class: "clip schedule-status" },
  {
    title: "Last run",
    value: (row) => row.last?.due_ms,
    show: (row) => <LastRun {...row} />,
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
                  Next step: <WithLinks text={action} />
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
