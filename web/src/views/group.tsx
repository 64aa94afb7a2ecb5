import { change, useApi } from "../api";
import { count, counted, millis, sentence } from "../format";
import { Pausing } from "../jobs/actions";
import { scheduleOf } from "../jobs/links";
import { type Queue, QueueView } from "../jobs/queue";
import { Remove, RunNow, type Schedule, ScheduleFacts } from "../jobs/schedule";
import type { Long } from "../json";
import { go, link, useRoute } from "../router";
import { type Rights, useSession } from "../session";
import { Action, DialogButton } from "../ui/forms";
import { Card, Page, Stats } from "../ui/layout";
import { Losses } from "../ui/losses";
import { Empty, Load, Notice } from "../ui/states";
import { type Column, numbers, Table } from "../ui/table";
import { GroupState, GroupStatus } from "./groups";
import { Reset } from "./reset";
import { TOPIC } from "./topics";

type Member = { member: string; client: string; host: string; instance?: string; active_tasks?: string[]; standby_tasks?: string[] };
type Jobs = Record<"done" | "cancelled" | "replaced" | "dead" | "lost" | "unreadable_times", Long>;
type Progress = Record<"offset" | "end_offset" | "lag" | "lag_ms", Long | null>;
type Partition = { topic: string; partition: number; client?: string; status?: string; jobs?: Jobs } & Progress;
type Details = {
  group: string;
  state: string;
  type: string;
  lag: Long;
  lag_ms: Long | null;
  members: Member[];
  members_hidden: boolean;
  partitions: Partition[];
  status: string | null;
  queue: Queue | null;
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

const QUEUE_PARTITIONS: Column<Partition>[] = [
  TOPIC,
  { title: "Partition", value: (row) => row.partition },
  { title: "Status", value: (row) => row.status },
  numbers("Unfinished", (row) => row.lag),
  numbers("Oldest due", (row) => row.lag_ms, millis),
  numbers("Done", (row) => row.jobs?.done),
  numbers("Cancelled", (row) => row.jobs?.cancelled),
  numbers("Replaced", (row) => row.jobs?.replaced),
  numbers("Given up", (row) => row.jobs?.dead),
  numbers("Lost", (row) => row.jobs?.lost),
  numbers("Unreadable times", (row) => row.jobs?.unreadable_times),
];

const NO_MEMBERS = <Empty title="No members">No consumer of this group is running.</Empty>;
const HIDDEN_MEMBERS = <Empty title="The members are hidden">To see them, you need the right to describe each of their topics.</Empty>;

/** A schedule has a status of its own, which also covers late runs. */
function aboutQueue({ queue, status, members, members_hidden }: Details, showsStatus: boolean) {
  if (!queue) return null;
  const letters = queue.letter_topic;
  return (
    <>
      {showsStatus && <GroupStatus status={status} />} Share group{members_hidden ? "" : ` with ${counted(members.length, "member")}`}.{" "}
      {letters ? (
        <>
          Dead letters go to <a href={link("topics", letters)}>{letters}</a>.
        </>
      ) : (
        "It keeps no dead jobs; to keep them, set errors.deadletterqueue.topic.name."
      )}
    </>
  );
}

export function Group({ group }: { group: string }) {
  const name = scheduleOf(group);
  return name ? <ScheduleGroup group={group} name={name} /> : <GroupPage group={group} />;
}

function ScheduleGroup({ group, name }: { group: string; name: string }) {
  const { data, error } = useApi<{ schedules: Schedule[] }>("schedules", { name });
  const unknown = error && { name, group, status: "unknown", problem: error.message };
  return <GroupPage group={group} schedule={unknown ?? data?.schedules[0]} />;
}

function GroupPage({ group, schedule }: { group: string; schedule?: Schedule }) {
  const { read_only } = useSession();
  const details = useApi<Details>("group", { group });
  const [section] = useRoute().path;
  const found = details.data;
  const actions = found && (
    <>
      {schedule && <RunNow row={schedule} look="primary" />}
      <Actions {...found} />
    </>
  );
  const deletions = schedule?.rule ? <Remove row={schedule} /> : found && <DeleteGroup {...found} />;
  return (
    <Page
      title={schedule?.name ?? group}
      parent={sentence(section ?? "groups")}
      about={found && aboutQueue(found, !schedule?.rule)}
      actions={actions}
      deletions={deletions}
    >
      {schedule && <ScheduleFacts row={schedule} />}
      <Load from={details}>
        {({ state, type, members, members_hidden, partitions, lag, lag_ms, queue, may }) => (
          <>
            {members_hidden && (
              <Notice tone="accent" title="This group also reads topics that you may not see">
                The counts and lists leave them out{queue && ", except for the dead letters that you may read"}. The status and the chart are those of
                the whole group.
              </Notice>
            )}
            {queue ? (
              <QueueView group={group} mayAct={may.includes("read") && !read_only} maySet={may.includes("alter_configs")} {...queue} />
            ) : (
              <Stats
                values={{
                  State: <GroupState state={state} />,
                  Kind: type,
                  Members: members_hidden ? "hidden" : count(members.length),
                  Lag: count(lag),
                  "Time behind": millis(lag_ms),
                }}
              />
            )}
            <Card title="Partitions">
              <Table
                rows={partitions}
                columns={queue ? QUEUE_PARTITIONS : PARTITIONS}
                id={(row) => `${row.topic}-${row.partition}`}
                empty={<Empty title="No offsets yet" />}
              />
            </Card>
            <Card title="Members">
              <Table
                rows={members}
                columns={type === "streams" ? [...MEMBERS, ...TASKS] : MEMBERS}
                id={(row) => row.member}
                empty={members_hidden ? HIDDEN_MEMBERS : NO_MEMBERS}
              />
            </Card>
          </>
        )}
      </Load>
    </Page>
  );
}

function Actions({ group, partitions, members, members_hidden, may, queue, lag }: Details) {
  const topics = [...new Set(partitions.map((row) => row.topic))];
  const paused = topics.filter((topic) => queue?.paused_topics.some((name) => name === topic || name === "*"));
  const active = topics.filter((topic) => !paused.includes(topic));
  const mayPause = Boolean(queue) && may.includes("alter_configs");
  const pausing = { group, jobs: Number(lag), hasHidden: members_hidden, isAllPaused: queue?.paused_topics.includes("*") };
  return (
    <>
      <Pausing verb="Pause" {...pausing} topics={active} allowed={mayPause && active.length > 0} />
      <Pausing verb="Resume" {...pausing} topics={paused} allowed={mayPause && Boolean(queue?.paused_topics.length)} />
      <DialogButton label="Reset offsets" look={queue ? undefined : "primary"} allowed={may.includes("read")}>
        {(close) => <Reset group={group} topics={topics} queue={Boolean(queue)} active={members_hidden || members.length > 0} close={close} />}
      </DialogButton>
    </>
  );
}

function DeleteGroup({ group, may, queue }: Details) {
  return (
    <Action
      label="Delete group"
      danger
      allowed={may.includes("delete")}
      submit="Delete"
      run={() => change("group/delete", { group }).then(() => go(queue ? "jobs" : "groups"))}
    >
      <p>
        This deletes <b>{group}</b> with its offsets. Its consumers must be stopped.
      </p>
      {queue && <Losses of="group" query={{ group }} />}
    </Action>
  );
}
