// The kept backups, the dialog that restores one topic, and the progress of restores.
import { useState } from "preact/hooks";
import { apiUrl, change, request, useApi } from "../api";
import { bytes, count, counted, millis, moment } from "../format";
import { useSession } from "../session";
import { Action, DialogButton, Form, Input, Select, type Values } from "../ui/forms";
import { Badge, Card, Page } from "../ui/layout";
import { Empty, Load, Notice } from "../ui/states";
import { type Column, numbers, Table } from "../ui/table";
import { TASKS, type Task } from "./overview";

type Backup = { number: number; time_ms: number; size_bytes: number; requested: boolean; before_takeover: boolean; problem: string };
type Kept = { url: string; interval_ms: number; keep_ms: number; note: string; backups: Backup[] };
type Saved = { topic: string; partitions: number; offsets: number; exists: boolean };
/** Each warning counts jobs or dead letters that the restore repeats or drops. */
type Preview = { topic: string; warnings: string[] };

const LIST_REFRESH_MS = 30_000;
const PROGRESS_REFRESH_MS = 1000;

const toSeconds = (timeMs: number) => moment(timeMs).slice(0, 19);
const useMayAlter = () => useSession().may.includes("alter");

function Choice({ backup, topics, close }: { backup: Backup; topics: Saved[]; close: () => void }) {
  const [chosen, setChosen] = useState(topics[0]?.topic);
  const [preview, setPreview] = useState<Preview>();
  const restore = (topic?: string, name?: string) => change("backups/restore", { topic, name, at_ms: backup.time_ms }).then(close);
  // Queues come back only under the topic's own name, which must be free.
  async function submit({ topic, name }: Values) {
    const hasQueues = name === topic && !saved?.exists;
    const found = hasQueues ? await request<Preview>(apiUrl("backups/preview", { topic, at_ms: backup.time_ms })) : undefined;
    if (found?.warnings.length) setPreview(found);
    else await restore(topic, name);
  }
  const saved = topics.find((one) => one.topic === chosen);
  if (!saved) return <Empty title="This backup has no topics" />;
  if (preview) {
    return (
      <Form key="confirm" submit="Restore anyway" danger cancel={close} run={() => restore(preview.topic, preview.topic)}>
        {preview.warnings.map((text) => (
          <Notice key={text} tone="warn" title={text.charAt(0).toUpperCase() + text.slice(1)} />
        ))}
        <p>The queues get the unfinished jobs of the backup, also those that were finished since.</p>
      </Form>
    );
  }
  return (
    <Form submit="Restore" cancel={close} run={submit}>
      <Select
        label="Topic"
        name="topic"
        options={topics.map((one) => one.topic)}
        onChoose={setChosen}
        hint={`${counted(saved.partitions, "partition")}, ${counted(saved.offsets, "offset")}`}
      />
      <Input
        key={saved.topic}
        label="Restore as"
        name="name"
        required
        defaultValue={saved.exists ? `${saved.topic}-restored` : saved.topic}
        hint="Nothing is overwritten, so the name must be free. Clients see the topic when it is whole."
      />
    </Form>
  );
}

function RestoreForm({ backup, close }: { backup: Backup; close: () => void }) {
  const saved = useApi<{ topics: Saved[] }>("backups/topics", { at_ms: backup.time_ms }, 0);
  return <Load from={saved}>{({ topics }) => <Choice backup={backup} topics={topics} close={close} />}</Load>;
}

function RestoreButton({ backup }: { backup: Backup }) {
  return (
    <DialogButton label="Restore a topic" title={`Restore from the backup of ${toSeconds(backup.time_ms)}`} look="small" allowed={useMayAlter()}>
      {(close) => <RestoreForm backup={backup} close={close} />}
    </DialogButton>
  );
}

function CancelButton({ task }: { task: Task }) {
  const allowed = useMayAlter() && task.state === "running";
  return (
    <Action
      label="Stop"
      title="Stop the restore"
      submit="Stop"
      look="small"
      danger
      allowed={allowed}
      run={() => change("backups/cancel", { task: task.id })}
    >
      <p>The half-restored topic is removed. The backup stays.</p>
    </Action>
  );
}

function Marks({ requested, before_takeover, problem }: Backup) {
  return (
    <span class="row">
      {problem && <Badge tone="bad">{problem}</Badge>}
      {requested && <Badge tone="accent">on request</Badge>}
      {before_takeover && <Badge>before a takeover</Badge>}
    </span>
  );
}

const BACKUPS: Column<Backup>[] = [
  { title: "Time", value: (row) => row.time_ms, show: (row) => toSeconds(row.time_ms) },
  numbers("Age", (row) => Math.max(0, Date.now() - row.time_ms), millis),
  numbers("Number", (row) => row.number, count),
  numbers("Size", (row) => row.size_bytes, bytes),
  { title: "Note", show: (row) => <Marks {...row} /> },
  { title: "", show: (row) => <RestoreButton backup={row} />, class: "right" },
];

const RESTORES: Column<Task>[] = [...TASKS, { title: "", show: (task) => <CancelButton task={task} />, class: "right" }];

function Restores() {
  const restores = useApi<Task[]>("backups/restores", {}, PROGRESS_REFRESH_MS).data ?? [];
  if (!restores.length) return null;
  return (
    <Card title="Restores">
      <Table rows={restores} columns={RESTORES} id={(task) => task.id} />
    </Card>
  );
}

function schedule(kept?: Kept): string | undefined {
  return kept?.interval_ms ? `${kept.url}, every ${millis(kept.interval_ms)}, kept for ${millis(kept.keep_ms)}` : kept?.url;
}

export function Backups() {
  const kept = useApi<Kept>("backups", {}, LIST_REFRESH_MS);
  const empty = (
    <Empty title="No backups">
      They need <code>remote.url</code> and <code>remote.backup_interval</code> on all nodes.
    </Empty>
  );
  return (
    <Page title="Backups" about={schedule(kept.data)}>
      <Restores />
      <Load from={kept}>
        {({ backups, note }) => (
          <>
            {note && <Notice tone="warn" title={note} />}
            <Card title="Kept backups">
              <Table rows={backups.toReversed()} columns={BACKUPS} id={(row) => row.number} empty={empty} />
            </Card>
          </>
        )}
      </Load>
    </Page>
  );
}
