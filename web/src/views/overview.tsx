import { useApi } from "../api";
import { bytes, count, millis, sum } from "../format";
import { Charts, type History } from "../health/charts";
import { type Health, Messages } from "../health/messages";
import { Verdict } from "../jobs/verdict";
import { Copyable } from "../ui/copy";
import { Badge, Card, Meter, Page, Stats, type Tone } from "../ui/layout";
import { Empty, Load } from "../ui/states";
import { type Column, numbers, Table } from "../ui/table";
import { type Listed, TroubledGroups } from "./groups";

type Details = {
  uptime_seconds: number;
  disk: { total_bytes: number; free_bytes: number };
  resources: { memory_bytes: number; connections: number };
  groups: { total: number; led: number };
};
type Member = { node_id: number; addr: string; state: string; reachable: boolean; health?: string; version?: string; details?: Details };
export type Task = {
  id: string;
  what: string;
  state: string;
  done: number;
  total: number;
  unit: string;
  seconds_left: number | null;
  message: string;
  node_id: number | null;
};
type Service = { service: string; protocol: string; addresses: string[] };
type Cluster = {
  services: Service[];
  cluster_id: string;
  members: Member[];
  topics: number;
  partitions: number;
  health: Health;
  tasks: Task[];
};

const TONES: Record<string, Tone> = {
  healthy: "good",
  degraded: "warn",
  unhealthy: "bad",
  unreachable: "bad",
  running: "accent",
  done: "good",
  failed: "bad",
};

const NODES: Column<Member>[] = [
  {
    title: "Node",
    value: (node) => node.node_id,
    show: (node) => (
      <span class="row">
        <b>{node.node_id}</b>
        {node.state === "leader" && <Badge tone="accent">controller</Badge>}
      </span>
    ),
  },
  { title: "Health", show: ({ health = "unknown" }) => <Badge tone={TONES[health]}>{health}</Badge> },
  { title: "Raft address", value: (node) => node.addr },
  { title: "Version", value: (node) => node.version },
  {
    title: "Disk",
    show: ({ details }) =>
      details && <Meter share={1 - details.disk.free_bytes / details.disk.total_bytes}>{bytes(details.disk.free_bytes)} free</Meter>,
  },
  numbers("Leaders", (node) => node.details?.groups.led),
  numbers("Replicas", (node) => node.details?.groups.total),
  numbers("Memory", (node) => node.details?.resources.memory_bytes, bytes),
  numbers("Uptime", (node) => node.details && 1000 * node.details.uptime_seconds, millis),
];

export const TASKS: Column<Task>[] = [
  { title: "Task", value: (task) => task.what },
  { title: "State", show: (task) => <Badge tone={TONES[task.state]}>{task.state}</Badge> },
  {
    title: "Progress",
    show: (task) => (
      <Meter share={task.done / task.total}>
        {count(task.done)} of {count(task.total)} {task.unit}
      </Meter>
    ),
  },
  { title: "Note", value: (task) => task.message },
  numbers("Time left", (task) => task.seconds_left && 1000 * task.seconds_left, millis),
];

/** The tasks of a single node, such as a check of its files, move nothing. */
const movesReplicas = (task: Task) => task.state === "running" && task.unit === "partitions" && task.node_id == null;

function address({ service, protocol, addresses }: Service) {
  const isKafka = service.startsWith("Kafka");
  return (
    <div key={service + protocol}>
      <dt>
        <b>{service}</b> <span class="muted">{protocol}</span>
      </dt>
      <dd>
        {(isKafka ? [addresses.join(",")] : addresses).map((text) => (
          <Copyable key={text} text={text} what={isKafka ? `the bootstrap servers of ${service}` : text} />
        ))}
      </dd>
    </div>
  );
}

export function Overview() {
  const cluster = useApi<Cluster>("overview", { host: location.hostname });
  const groups = useApi<Listed>("groups");
  const history = useApi<History>("history", {}, 10_000);
  return (
    <Page title="Overview" about={cluster.data && `Cluster ${cluster.data.cluster_id}`}>
      <Load from={cluster}>
        {({ members, health, topics, partitions, tasks, services }) => (
          <>
            <Messages {...health} />
            <Verdict groups={groups} areNodesHealthy={!health.problems} />
            <TroubledGroups groups={groups} />
            <Stats
              values={{
                "Nodes up": `${members.filter((node) => node.reachable).length} of ${members.length}`,
                Topics: count(topics),
                Partitions: count(partitions),
                Connections: count(sum(members.map((node) => node.details?.resources.connections ?? 0))),
                "Replica moves": count(sum(tasks.filter(movesReplicas).map((task) => task.total - task.done))),
              }}
            />
            <Card title="Addresses for clients">
              <dl class="addresses">{services.map(address)}</dl>
            </Card>
            <Load from={history}>{(found) => <Charts {...found} />}</Load>
            {members.some((node) => !node.details) && (
              <small class="muted">The charts leave out nodes that do not respond, also for the past. So do the addresses.</small>
            )}
            <Card title="Nodes">
              <Table rows={members} columns={NODES} id={(node) => node.node_id} />
            </Card>
            <Card title="Replica moves and other maintenance">
              <Table
                rows={tasks}
                columns={TASKS}
                id={(task) => task.id}
                empty={<Empty title="No maintenance">Rebalances, restarts, restores and checks of files appear here.</Empty>}
              />
            </Card>
          </>
        )}
      </Load>
    </Page>
  );
}
