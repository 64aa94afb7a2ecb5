// All queues, whether of handlers, Celery, Django, schedules or another share group, with their failures.
import { useApi } from "../api";
import { millis } from "../format";
import { mayHaveFailures, queuesOf } from "../jobs/activity";
import { QueueFailures } from "../jobs/failures";
import { queueLink } from "../jobs/links";
import { Card, Page } from "../ui/layout";
import { Empty, Load, Notice } from "../ui/states";
import { type Column, minor, numbers, Table } from "../ui/table";
import { GroupStatus, type Listed, type Summary } from "./groups";

const COLUMNS: Column<Summary>[] = [
  { title: "Queue", value: (row) => row.group, show: (row) => <a href={queueLink(row.group)}>{row.group}</a> },
  { title: "Status", value: (row) => row.status, show: ({ status }) => status && <GroupStatus status={status} /> },
  minor(numbers("Unfinished", (row) => row.activity?.unfinished)),
  minor(numbers("Running", (row) => row.activity?.running)),
  numbers("Retrying", (row) => row.activity?.retrying),
  numbers("Dead", (row) => row.open_letters),
  minor(numbers("Done, last minute", (row) => row.activity?.recent_done)),
  minor(numbers("Failed, last minute", (row) => row.activity?.recent_failed)),
  minor(numbers("Oldest due", (row) => row.lag_ms, millis)),
];

function Queues({ groups, silent }: Listed) {
  const queues = queuesOf(groups);
  const suspects = queues.filter(mayHaveFailures).map((row) => row.group);
  return (
    <>
      {silent.length > 0 && (
        <Notice tone="warn" title={`The queues of node ${silent.join(", ")} are missing`}>
          They appear when another node has taken over.
        </Notice>
      )}
      {suspects.length > 0 && <QueueFailures groups={suspects} />}
      <Card title="Queues">
        <Table
          rows={queues}
          columns={COLUMNS}
          id={(row) => row.group}
          open={(row) => location.assign(queueLink(row.group))}
          search="Search queues"
          empty={<Empty title="No queues">A queue appears when its first worker starts, such as chronik run or a Celery worker.</Empty>}
        />
      </Card>
    </>
  );
}

export function Jobs() {
  const found = useApi<Listed>("groups");
  return (
    <Page title="Jobs" about="The queues of handlers, Celery, Django and schedules, and why their jobs fail.">
      <Load from={found}>{(listed) => <Queues {...listed} />}</Load>
    </Page>
  );
}
