import { change, useApi } from "../api";
import { bytes, count, sum } from "../format";
import type { Long } from "../json";
import { go, link, setQuery, useRoute } from "../router";
import { Action, Input, TextArea, type Values } from "../ui/forms";
import { Badge, Card, Page, Stats } from "../ui/layout";
import { Empty, Load } from "../ui/states";
import { type Column, minor, numbers, Table } from "../ui/table";

export type Summary = {
  topic: string;
  partitions: number;
  replicas: number;
  under_replicated: number;
  leaderless: number;
  records: Long;
  size_bytes: number;
};

export function TopicHealth({ leaderless, under_replicated }: Summary) {
  if (leaderless) return <Badge tone="bad">{leaderless} without leader</Badge>;
  return under_replicated ? <Badge tone="warn">{under_replicated} under-replicated</Badge> : <Badge tone="good">in sync</Badge>;
}

export const TOPIC: Column<{ topic: string }> = {
  title: "Topic",
  value: (row) => row.topic,
  show: (row) => <a href={link("topics", row.topic)}>{row.topic}</a>,
};

const COLUMNS: Column<Summary>[] = [
  TOPIC,
  { title: "Health", show: (row) => <TopicHealth {...row} /> },
  minor(numbers("Partitions", (row) => row.partitions)),
  minor(numbers("Replicas", (row) => row.replicas)),
  numbers("Records", (row) => row.records),
  minor(numbers("Size", (row) => row.size_bytes, bytes)),
];

export function Topics() {
  const topics = useApi<Summary[]>("topics", {}, 10_000);
  const internal = Boolean(useRoute().query.internal);
  const rows = topics.data?.filter((row) => internal || !row.topic.startsWith("_")) ?? [];
  const total = (field: "partitions" | "records" | "size_bytes") => sum(rows.map((row) => row[field]));
  const toggle = (
    <label class="row">
      <input type="checkbox" checked={internal} onChange={() => setQuery({ internal: internal ? "" : 1 })} />
      Show internal topics
    </label>
  );
  return (
    <Page title="Topics" actions={<CreateTopic />}>
      <Load from={topics}>
        {() => (
          <>
            <Stats
              values={{
                Topics: count(rows.length),
                Partitions: count(total("partitions")),
                Records: count(total("records")),
                Size: bytes(total("size_bytes")),
              }}
            />
            <Card>
              <Table
                rows={rows}
                columns={COLUMNS}
                id={(row) => row.topic}
                open={(row) => go("topics", row.topic)}
                search="Search topics"
                tools={toggle}
                empty={<Empty title="No topics">Create one, or ask for the right to see those that exist.</Empty>}
              />
            </Card>
          </>
        )}
      </Load>
    </Page>
  );
}

function parseSetting(line: string): [string, string] {
  const [name = "", ...value] = line.split("=");
  if (!value.length) throw new Error(`"${line}" is not a setting; write name=value`);
  return [name.trim(), value.join("=").trim()];
}

function CreateTopic() {
  async function create({ topic = "", partitions, replicas, settings = "" }: Values) {
    const lines = settings.split("\n").filter((line) => line.trim());
    await change("topics/create", {
      topic,
      partitions: partitions || -1,
      replicas: replicas || -1,
      settings: Object.fromEntries(lines.map(parseSetting)),
    });
    go("topics", topic);
  }
  return (
    <Action label="Create topic" look="primary" submit="Create" run={create}>
      <Input label="Name" name="topic" required />
      <div class="fields">
        <Input label="Partitions" name="partitions" type="number" min="1" placeholder="default" />
        <Input label="Replicas" name="replicas" type="number" min="1" placeholder="default" />
      </div>
      <TextArea label="Settings" name="settings" rows={3} placeholder="cleanup.policy=compact" hint="One per line. You can change them later." />
    </Action>
  );
}
