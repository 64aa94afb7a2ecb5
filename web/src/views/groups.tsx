import { type Resource, useApi } from "../api";
import { millis } from "../format";
import { type Activity, hasOpenFailures, isQueue } from "../jobs/activity";
import { queueLink } from "../jobs/links";
import type { Long } from "../json";
import { link } from "../router";
import { Badge, Card, Page, type Tone } from "../ui/layout";
import { Empty, Load, Notice } from "../ui/states";
import { type Column, minor, numbers, Table } from "../ui/table";

export type Summary = {
  group: string;
  type: string;
  state: string;
  coordinator: number;
  status?: string;
  lag?: Long;
  lag_ms?: Long;
  open_letters?: number;
  problems?: string[];
  activity?: Activity | null;
  fails_now?: boolean;
};
/** `silent`: the coordinators that do not respond. */
export type Listed = { groups: Summary[]; silent: number[] };

const linkOf = (row: Summary) => (isQueue(row) ? queueLink(row.group) : link("groups", row.group));

export function GroupState({ state }: { state: string }) {
  if (state === "Empty") return <Badge>{state}</Badge>;
  return <Badge tone={state === "Stable" ? "good" : "warn"}>{state}</Badge>;
}

const TONES: Record<string, Tone> = { ok: "good", failing: "bad", paused: "accent" };

export function GroupStatus({ status }: { status?: string | null }) {
  return status ? <Badge tone={TONES[status] ?? "warn"}>{status}</Badge> : null;
}

const COLUMNS: Column<Summary>[] = [
  { title: "Group", value: (row) => row.group, show: (row) => <a href={linkOf(row)}>{row.group}</a> },
  { title: "Kind", value: (row) => row.type, class: "word", minor: true },
  { title: "State", value: (row) => row.state, show: (row) => <GroupState state={row.state} />, minor: true },
  { title: "Progress", value: (row) => row.status, show: ({ status }) => status && <GroupStatus status={status} /> },
  minor(numbers("Coordinator", (row) => row.coordinator)),
  numbers("Lag", (row) => row.lag),
  numbers("Time behind", (row) => row.lag_ms, millis),
  minor(numbers("Dead jobs", (row) => (row.type === "share" ? row.open_letters : null))),
];

const PROBLEM: Column<Summary> = {
  title: "Problem",
  class: "problem",
  show: ({ problems = [] }) => (problems.length > 1 ? `${problems[0]}, and ${problems.length - 1} more` : problems[0]),
};

/** The overview's banner and its table of failures already say all about such a queue. */
const onlyFails = (row: Summary) => !row.problems?.length && (row.status === "retrying" || (row.status === "failing" && hasOpenFailures(row)));

/** For the overview; queues come first. It shows nothing while all groups are ok. */
export function TroubledGroups({ groups: { data, error } }: { groups: Resource<Listed> }) {
  if (error)
    return (
      <Notice tone="warn" title="The status of the groups is unknown">
        {error.message}
      </Notice>
    );
  const rows = data?.groups.filter((row) => row.status && row.status !== "ok" && !onlyFails(row)) ?? [];
  rows.sort((one, other) => Number(other.type === "share") - Number(one.type === "share"));
  if (!rows.length) return null;
  const columns = COLUMNS.filter(({ title }) => title !== "Coordinator" && title !== "State");
  return (
    <Card title="Groups that need attention">
      <div class="short">
        <Table
          rows={rows}
          columns={rows.some((row) => row.problems?.length) ? [...columns, PROBLEM] : columns}
          id={(row) => row.group}
          open={(row) => location.assign(linkOf(row))}
        />
      </div>
    </Card>
  );
}

/** All groups, or those that read `topic`. */
export function GroupList({ topic }: { topic?: string }) {
  const found = useApi<Listed>("groups", { topic });
  return (
    <Load from={found}>
      {({ groups, silent }) => (
        <>
          {silent.length > 0 && (
            <Notice tone="warn" title={`The groups of node ${silent.join(", ")} are missing`}>
              They appear when another node has taken over.
            </Notice>
          )}
          <Card>
            <Table
              rows={groups}
              columns={COLUMNS}
              id={(row) => row.group}
              open={(row) => location.assign(linkOf(row))}
              search="Search groups"
              empty={<Empty title="No groups">A group appears some seconds after its first consumer.</Empty>}
            />
          </Card>
        </>
      )}
    </Load>
  );
}

export function Groups() {
  return (
    <Page title="Groups" about="Consumers, queues and stream applications, and how far they are behind.">
      <GroupList />
    </Page>
  );
}
