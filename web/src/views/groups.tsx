import { useApi } from "../api";
import { millis } from "../format";
import type { Long } from "../json";
import { go, link } from "../router";
import { Badge, Card, Page, type Tone } from "../ui/layout";
import { Empty, Load, Notice } from "../ui/states";
import { type Column, minor, numbers, Table } from "../ui/table";

type Summary = {
  group: string;
  type: string;
  state: string;
  coordinator: number;
  status?: string;
  lag?: Long;
  lag_ms?: Long;
  open_letters?: number;
  problems?: string[];
};

export function GroupState({ state }: { state: string }) {
  if (state === "Empty") return <Badge>{state}</Badge>;
  return <Badge tone={state === "Stable" ? "good" : "warn"}>{state}</Badge>;
}

const TONES: Record<string, Tone> = { ok: "good", failing: "bad", paused: "accent" };

export function GroupStatus({ status }: { status?: string | null }) {
  return status ? <Badge tone={TONES[status] ?? "warn"}>{status}</Badge> : null;
}

const COLUMNS: Column<Summary>[] = [
  { title: "Group", value: (row) => row.group, show: (row) => <a href={link("groups", row.group)}>{row.group}</a> },
  { title: "Kind", value: (row) => row.type, minor: true },
  { title: "State", value: (row) => row.state, show: (row) => <GroupState state={row.state} />, minor: true },
  { title: "Progress", value: (row) => row.status, show: ({ status }) => status && <GroupStatus status={status} /> },
  minor(numbers("Coordinator", (row) => row.coordinator)),
  numbers("Lag", (row) => row.lag),
  numbers("Time behind", (row) => row.lag_ms, millis),
  minor(numbers("Dead jobs", (row) => (row.type === "share" ? row.open_letters : null))),
];

const PROBLEM: Column<Summary> = {
  title: "Problem",
  show: ({ problems = [] }) => (problems.length > 1 ? `${problems[0]}, and ${problems.length - 1} more` : problems[0]),
};

/** For the overview; queues come first. It shows nothing while all groups are ok. */
export function TroubledGroups() {
  const { data, error } = useApi<{ groups: Summary[] }>("groups");
  if (error)
    return (
      <Notice tone="warn" title="The status of the groups is unknown">
        {error.message}
      </Notice>
    );
  const rows = data?.groups.filter(({ status }) => status && status !== "ok") ?? [];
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
          open={(row) => go("groups", row.group)}
        />
      </div>
    </Card>
  );
}

/** All groups, or those that read `topic`. */
export function GroupList({ topic }: { topic?: string }) {
  const found = useApi<{ groups: Summary[]; silent: number[] }>("groups", { topic });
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
              open={(row) => go("groups", row.group)}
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
