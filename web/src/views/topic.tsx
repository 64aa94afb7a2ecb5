import { change, useApi } from "../api";
import { bytes, count } from "../format";
import type { Long } from "../json";
import { Produce } from "../records/produce";
import { Records } from "../records/records";
import { go, link, withQuery } from "../router";
import { type Rights, useSession } from "../session";
import { firstRows } from "../sql/names";
import { Action, Input, type Values } from "../ui/forms";
import { Badge, Card, Page, Stats, Tabs } from "../ui/layout";
import { FieldsWithLosses, Losses } from "../ui/losses";
import { Load, Notice } from "../ui/states";
import { type Column, numbers, Table } from "../ui/table";
import { GroupList } from "./groups";
import { Settings } from "./settings";
import { type Summary, TopicHealth } from "./topics";

type Partition = {
  partition: number;
  leader: number | null;
  replicas: number[];
  isr: number[];
  first_offset?: Long;
  end_offset?: Long;
  size_bytes?: number;
};
type Details = Summary & { rows: Partition[]; may: Rights; held: { size_bytes: number; holders: string[] } | null };

export function Topic({ topic, tab }: { topic: string; tab: string }) {
  const details = useApi<Details>("topic", { topic }, 10_000);
  const may = details.data?.may;
  const actions = may && <Produce topic={topic} allowed={may.includes("write")} />;
  const deletions = may && (
    <>
      <DeleteRecords topic={topic} allowed={may.includes("delete")} />
      <DeleteTopic topic={topic} allowed={may.includes("delete")} />
    </>
  );
  return (
    <Page title={topic} parent="Topics" actions={actions} deletions={deletions}>
      <Load from={details}>
        {(found) => (
          <>
            <Stats
              values={{
                Records: count(found.records),
                Size: bytes(found.size_bytes),
                Partitions: count(found.partitions),
                Replicas: found.replicas,
                Health: <TopicHealth {...found} />,
              }}
            />
            {found.held && (
              <Notice tone="accent" title={`${bytes(found.held.size_bytes)} are kept beyond the retention`}>
                For {found.held.holders.join(" and for ")}.
              </Notice>
            )}
            <Tabs base={["topics", topic]} current={tab} titles={["Records", "Partitions", "Consumers", "Settings"]}>
              {found.may.includes("read") && <a href={withQuery(link("sql"), { query: firstRows(topic) })}>SQL</a>}
            </Tabs>
            {tab === "records" && <Records topic={topic} />}
            {tab === "partitions" && <Partitions {...found} />}
            {tab === "consumers" && <GroupList topic={topic} />}
            {tab === "settings" && <Settings topic={topic} allowed={found.may.includes("alter_configs")} />}
          </>
        )}
      </Load>
    </Page>
  );
}

function Replicas({ replicas, isr }: Partition) {
  return (
    <span class="row">
      {replicas.map((node) => (
        <Badge key={node} tone={isr.includes(node) ? "good" : "bad"}>
          Node {node}
          {isr.includes(node) || ", out of sync"}
        </Badge>
      ))}
    </span>
  );
}

function Partitions({ topic, rows, may }: Details) {
  const columns: Column<Partition>[] = [
    { title: "Partition", value: (row) => row.partition },
    { title: "Leader", value: (row) => row.leader, show: (row) => (row.leader === null ? <Badge tone="bad">none</Badge> : `Node ${row.leader}`) },
    { title: "Replicas", show: (row) => <Replicas {...row} /> },
    numbers("First offset", (row) => row.first_offset),
    numbers("End offset", (row) => row.end_offset),
    numbers("Size", (row) => row.size_bytes, bytes),
    {
      title: "",
      show: (row) => (
        <span class="row end">
          <a href={link("raft", topic, row.partition)}>Raft state</a>
          <ChangeReplicas topic={topic} {...row} />
        </span>
      ),
      class: "right",
    },
  ];
  const add = (
    <Action label="Add partitions" allowed={may.includes("alter")} submit="Add" run={(values) => change("topic/partitions", { topic, ...values })}>
      <Input
        label="New total"
        name="partitions"
        type="number"
        min={rows.length + 1}
        required
        hint="This cannot be undone. New records with a key may go to another partition than before."
      />
      <Losses of="partitions" query={{ topic, partitions: String(rows.length + 1) }} />
    </Action>
  );
  return (
    <Card title="Partitions" actions={add}>
      <Table rows={rows} columns={columns} id={(row) => row.partition} />
    </Card>
  );
}

function DeleteTopic({ topic, allowed }: { topic: string; allowed: boolean }) {
  async function remove({ name }: Values) {
    if (name !== topic) throw new Error("That is not the name of this topic");
    await change("topic/delete", { topic });
    go("topics");
    return `Deleted topic ${topic}`;
  }
  return (
    <Action label="Delete topic" danger allowed={allowed} submit="Delete" run={remove}>
      <p>
        This deletes <b>{topic}</b> with all its records.
      </p>
      <Losses of="topic" query={{ topic }} />
      <Input label="Type its name to confirm" name="name" required />
    </Action>
  );
}

function DeleteRecords({ topic, allowed }: { topic: string; allowed: boolean }) {
  async function remove({ name, partition, before }: Values) {
    if (name !== topic) throw new Error("That is not the name of this topic");
    await change("topic/records/delete", { topic, partition: partition || null, before: before || null });
    return `Deleted records of ${topic}`;
  }
  return (
    <Action label="Delete records" danger allowed={allowed} submit="Delete" run={remove}>
      <p>
        This deletes records of <b>{topic}</b> for good, also those that a group has not read. With both fields empty, it deletes all.
      </p>
      <FieldsWithLosses of="topic" query={({ partition, before }) => ({ topic, partition: partition || undefined, before: before || undefined })}>
        <div class="fields">
          <Input label="Partition" name="partition" pattern="\d+" placeholder="all" />
          <Input label="Before offset" name="before" pattern="\d+" placeholder="the end" />
        </div>
      </FieldsWithLosses>
      <Input label="Type the topic's name to confirm" name="name" required />
    </Action>
  );
}

function ChangeReplicas({ topic, partition, replicas }: Partition & { topic: string }) {
  const allowed = useSession().may.includes("alter");
  async function move({ nodes = "" }: Values) {
    await change("topic/replicas", { topic, partition, replicas: nodes.split(/[\s,]+/).filter(Boolean) });
    return `Moving ${topic}-${partition}`;
  }
  return (
    <Action label="Change replicas" title={`Replicas of ${topic}-${partition}`} look="small" allowed={allowed} submit="Move" run={move}>
      <Input
        label="Nodes"
        name="nodes"
        defaultValue={replicas.join(", ")}
        required
        hint="The first is the preferred leader. With fewer than three, the loss of one node stops the partition."
      />
    </Action>
  );
}
