import { useApi } from "../api";
import { count, millis } from "../format";
import type { Long } from "../json";
import { Badge, Card, Page, type Tone } from "../ui/layout";
import { Empty, Load, Notice } from "../ui/states";
import { type Column, numbers, Table } from "../ui/table";
import { TOPIC } from "./topics";

type Progress = { state: string; lag: Long | null; lag_ms: Long | null };
type Copy = Progress & { topic: string; partitions: number };
type Mirror = Progress & { name: string; source: string[]; pattern: string; problems: string[]; warnings: string[]; topics: Copy[] };

const TONES: Record<string, Tone> = { copying: "good", waiting: "warn", stopped: "bad", promoting: "accent" };

const COLUMNS: Column<Copy>[] = [
  TOPIC,
  { title: "State", value: (row) => row.state, show: (row) => <Badge tone={TONES[row.state]}>{row.state}</Badge> },
  numbers("Partitions", (row) => row.partitions),
  numbers("Lag", (row) => row.lag),
  numbers("Time behind", (row) => row.lag_ms, millis),
];

export function Mirrors() {
  const mirrors = useApi<Mirror[]>("mirrors");
  const empty = (
    <Card>
      <Empty title="No mirrors">
        Start one with <code>chronik mirror create</code>.
      </Empty>
    </Card>
  );
  return (
    <Page title="Mirrors" about="Topics that are copied from other clusters.">
      <Load from={mirrors}>{(found) => (found.length ? found.map((mirror) => <MirrorCard key={mirror.name} {...mirror} />) : empty)}</Load>
    </Page>
  );
}

function MirrorCard({ name, source, pattern, state, lag, problems, warnings, topics }: Mirror) {
  const summary = (
    <>
      <span class="muted">
        <code>{pattern}</code> from {source.join(", ")} · lag <b>{count(lag)}</b>
      </span>
      <Badge tone={TONES[state]}>{state}</Badge>
    </>
  );
  return (
    <Card title={name} actions={summary}>
      {problems.map((text) => (
        <Notice key={text} tone="bad" title={text} />
      ))}
      {warnings.map((text) => (
        <Notice key={text} tone="warn" title={text} />
      ))}
      <Table rows={topics} columns={COLUMNS} id={(row) => row.topic} empty={<Empty title="No topic is being copied" />} />
    </Card>
  );
}
