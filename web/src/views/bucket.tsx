import { useApi } from "../api";
import { bytes, counted, millis, sum } from "../format";
import type { Long } from "../json";
import { link } from "../router";
import { Badge, Card, Page, Stats } from "../ui/layout";
import { Empty, Load, Notice } from "../ui/states";
import { type Column, numbers, Table } from "../ui/table";

type Tiers = { topic: string; local_bytes: number; remote_bytes: number; pending_bytes: number; paused: string; error: string };
type Partition = Tiers & { partition: number; other_urls?: string[] } & Record<
    "log_start_offset" | "local_start_offset" | "uploaded_offset" | "high_watermark",
    Long
  >;
type Backup = { interval_ms: number; age_ms: number | null; size_bytes: number; problem: string };
type Remote = { url: string; partitions: Partition[]; unknown: string[]; backup: Backup | null };

function State({ error, paused }: Tiers) {
  if (error) return <Badge tone="bad">failing</Badge>;
  return paused ? <Badge tone="warn">{paused}</Badge> : <Badge tone="good">tiered</Badge>;
}

const TIERS: Column<Tiers>[] = [
  { title: "State", show: (row) => <State {...row} /> },
  numbers("On the leader's disk", (row) => row.local_bytes, bytes),
  numbers("In the bucket", (row) => row.remote_bytes, bytes),
  numbers("Waiting for upload", (row) => row.pending_bytes, bytes),
];

const TOPICS: Column<Tiers>[] = [
  { title: "Topic", value: (row) => row.topic, show: (row) => <a href={link("bucket", row.topic)}>{row.topic}</a> },
  ...TIERS,
];

const PARTITIONS: Column<Partition>[] = [
  { title: "Partition", value: (row) => row.partition },
  ...TIERS,
  numbers("First offset", (row) => row.log_start_offset),
  numbers("First on disk", (row) => row.local_start_offset),
  numbers("Uploaded to", (row) => row.uploaded_offset),
  numbers("End offset", (row) => row.high_watermark),
];

function together(topic: string, rows: Tiers[]): Tiers {
  return {
    topic,
    local_bytes: sum(rows.map((row) => row.local_bytes)),
    remote_bytes: sum(rows.map((row) => row.remote_bytes)),
    pending_bytes: sum(rows.map((row) => row.pending_bytes)),
    paused: rows.find((row) => row.paused)?.paused ?? "",
    error: rows.find((row) => row.error)?.error ?? "",
  };
}

function byTopic(rows: Partition[]): Tiers[] {
  const found = new Map<string, Tiers>();
  for (const row of rows) found.set(row.topic, together(row.topic, [found.get(row.topic) ?? together("", []), row]));
  return [...found.values()];
}

function lastBackup(backup: Backup | null): string {
  if (!backup) return "unknown";
  if (!backup.interval_ms) return "off";
  return backup.age_ms === null ? "none yet" : `${millis(backup.age_ms)} ago`;
}

export function Bucket({ topic }: { topic?: string }) {
  const remote = useApi<Remote>("remote");
  return (
    <Page title={topic ?? "Bucket"} parent={topic && "Bucket"} about={remote.data?.url}>
      <Load from={remote}>{(found) => <Content topic={topic} {...found} />}</Load>
    </Page>
  );
}

function Content({ topic, url, partitions, unknown, backup }: Remote & { topic?: string }) {
  const rows = partitions.filter((row) => !topic || row.topic === topic);
  const total = together("", rows);
  const otherUrls = [...new Set(rows.flatMap((row) => row.other_urls ?? []))];
  const empty = url ? (
    <Empty title="No tiered topics">
      Set <code>remote.storage.enable=true</code> on a topic.
    </Empty>
  ) : (
    <Empty title="No bucket">
      Set <code>remote.url</code> on all nodes for tiered topics and backups.
    </Empty>
  );
  return (
    <>
      {total.error && <Notice tone="bad" title={total.error} />}
      {backup?.problem && <Notice tone="bad" title={`The backup fails: ${backup.problem}`} />}
      {otherUrls.length > 0 && (
        <Notice tone="warn" title={`Some records are in ${otherUrls.join(", ")}`}>
          Keep these prefixes. Without them, neither the cluster nor its backup is whole.
        </Notice>
      )}
      {unknown.length > 0 && <Notice tone="warn" title={`The leaders of ${counted(unknown.length, "partition")} have not answered`} />}
      <Stats
        values={{
          "On the leaders' disks": bytes(total.local_bytes),
          "In the bucket": bytes(total.remote_bytes),
          "Waiting for upload": bytes(total.pending_bytes),
          "Last backup": lastBackup(backup),
          ...(backup?.age_ms != null && { "Backup size": bytes(backup.size_bytes) }),
        }}
      />
      <Card title={topic ? "Partitions" : "Tiered topics"}>
        {topic ? (
          <Table rows={rows} columns={PARTITIONS} id={(row) => row.partition} empty={empty} />
        ) : (
          <Table rows={byTopic(rows)} columns={TOPICS} id={(row) => row.topic} empty={empty} />
        )}
      </Card>
    </>
  );
}
