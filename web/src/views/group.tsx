import { change, useApi } from "../api";
import { count, millis } from "../format";
import type { Long } from "../json";
import { Records } from "../records/records";
import { go, link, withQuery } from "../router";
import type { Rights } from "../session";
import { Action, DialogButton } from "../ui/forms";
import { Card, Page, Stats } from "../ui/layout";
import { Empty, Load } from "../ui/states";
import { type Column, numbers, Table } from "../ui/table";
import { GroupState } from "./groups";
import { Reset } from "./reset";
import { TOPIC } from "./topics";

type Member = { member: string; client: string; host: string; instance?: string; active_tasks?: string[]; standby_tasks?: string[] };
type Jobs = Record<"due" | "delayed" | "locked" | "dying" | "dead" | "lost" | "unreadable_times" | "behind_key" | "hot_key_offset", Long>;
type Progress = Record<"offset" | "end_offset" | "lag" | "lag_ms", Long | null>;
type Partition = { topic: string; partition: number; client?: string; status?: string; jobs?: Jobs } & Progress;
type Details = {
  group: string;
  state: string;
  type: string;
  lag: Long;
  lag_ms: Long | null;
  members: Member[];
  partitions: Partition[];
  dead_letters: string | null;
  may: Rights;
};

const MEMBERS: Column<Member>[] = [
  { title: "Client", value: (row) => row.client },
  { title: "Host", value: (row) => row.host },
  { title: "Member id", show: (row) => <code>{row.member}</code> },
  { title: "Instance id", value: (row) => row.instance },
];

const TASKS: Column<Member>[] = [
  { title: "Active tasks", value: (row) => row.active_tasks?.join(", ") || null },
  { title: "Standby tasks", value: (row) => row.standby_tasks?.join(", ") || null },
];

const PARTITIONS: Column<Partition>[] = [
  TOPIC,
  { title: "Partition", value: (row) => row.partition },
  numbers("Lag", (row) => row.lag),
  numbers("Time behind", (row) => row.lag_ms, millis),
  numbers("Offset", (row) => row.offset),
  numbers("End offset", (row) => row.end_offset),
  { title: "Read by", value: (row) => row.client },
];

const fromOldestJob = ({ topic, partition, offset }: Partition) => withQuery(link("topics", topic), { start: "offset", at: offset ?? 0, partition });

const JOBS: Column<Partition>[] = [
  TOPIC,
  { title: "Partition", value: (row) => row.partition },
  { title: "Status", value: (row) => row.status },
  {
    ...numbers("Due", (row) => row.jobs?.due),
    show: (row) => (
      <a href={fromOldestJob(row)} title="Show the records from the oldest unfinished job on">
        {count(row.jobs?.due)}
      </a>
    ),
  },
  numbers("Oldest due", (row) => row.lag_ms, millis),
  numbers("Delayed", (row) => row.jobs?.delayed),
  numbers("Locked", (row) => row.jobs?.locked),
  numbers("Dying", (row) => row.jobs?.dying),
  numbers("Dead", (row) => row.jobs?.dead),
  numbers("Lost", (row) => row.jobs?.lost),
  numbers("Unreadable times", (row) => row.jobs?.unreadable_times),
];

const waitsForKey = (row: Partition) => Number(row.jobs?.behind_key ?? 0) > 0;

const hotKey = ({ topic, partition, jobs }: Partition) =>
  withQuery(link("topics", topic), { start: "offset", at: jobs?.hot_key_offset ?? 0, partition, open: `${partition}-${jobs?.hot_key_offset}` });

const BEHIND_KEY: Column<Partition> = {
  ...numbers("Behind their key", (row) => row.jobs?.behind_key),
  show: (row) =>
    waitsForKey(row) ? (
      <a href={hotKey(row)} title="Show the next record of the key with the most waiting jobs">
        {count(row.jobs?.behind_key)}
      </a>
    ) : (
      count(row.jobs?.behind_key)
    ),
};

export function Group({ group }: { group: string }) {
  const details = useApi<Details>("group", { group });
  return (
    <Page title={group} parent="Groups" actions={details.data && <Actions {...details.data} />}>
      <Load from={details}>
        {({ state, type, members, partitions, lag, lag_ms, dead_letters }) => (
          <>
            <Stats
              values={{
                State: <GroupState state={state} />,
                Kind: type,
                Members: count(members.length),
                Lag: count(lag),
                "Time behind": millis(lag_ms),
              }}
            />
            {type === "share" && (
              <Card title="Jobs">
                <Table
                  rows={partitions}
                  columns={partitions.some(waitsForKey) ? [...JOBS, BEHIND_KEY] : JOBS}
                  id={(row) => `${row.topic}-${row.partition}`}
                  empty={<Empty title="No jobs yet" />}
                />
              </Card>
            )}
            <Card title="Partitions">
              <Table rows={partitions} columns={PARTITIONS} id={(row) => `${row.topic}-${row.partition}`} empty={<Empty title="No offsets yet" />} />
            </Card>
            <Card title="Members">
              <Table
                rows={members}
                columns={type === "streams" ? [...MEMBERS, ...TASKS] : MEMBERS}
                id={(row) => row.member}
                empty={<Empty title="No members">No consumer of this group is running.</Empty>}
              />
            </Card>
            {dead_letters && <Records topic={dead_letters} group={group} />}
            {type === "share" && !dead_letters && (
              <Card title="Dead letters">
                <Empty title="No topic for dead letters">Name one in the group's setting errors.deadletterqueue.topic.name.</Empty>
              </Card>
            )}
          </>
        )}
      </Load>
    </Page>
  );
}

function Actions({ group, partitions, members, may }: Details) {
  const topics = [...new Set(partitions.map((row) => row.topic))];
  return (
    <>
      <Action
        label="Delete group"
        danger
        allowed={may.includes("delete")}
        submit="Delete"
        run={() => change("group/delete", { group }).then(() => go("groups"))}
      >
        <p>
          This deletes <b>{group}</b> with its offsets. Its consumers must be stopped.
        </p>
      </Action>
      <DialogButton label="Reset offsets" look="primary" allowed={may.includes("read")}>
        {(close) => <Reset group={group} topics={topics} active={members.length > 0} close={close} />}
      </DialogButton>
    </>
  );
}
