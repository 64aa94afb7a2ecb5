// Resets the offsets of a group in two steps. The second one commits exactly what the first one has shown.
import { useState } from "preact/hooks";
import { apiUrl, change, request } from "../api";
import { count } from "../format";
import type { Long } from "../json";
import { Form, Input, Select, type Values } from "../ui/forms";
import { Card } from "../ui/layout";
import { Empty, Notice } from "../ui/states";
import { type Column, numbers, Table } from "../ui/table";

/** Only the moves of a queue count jobs. */
type Move = {
  topic: string;
  partition: number;
  offset: Long | null;
  new_offset: Long;
  repeated_jobs?: number;
  kept_jobs?: number;
  dropped_jobs?: number;
  keeps_unfinished?: boolean;
};
type Props = { group: string; topics: string[]; queue: boolean; active: boolean; close: () => void };

const ALL = "All topics";
const WAYS = { earliest: "To the first record", latest: "To the end", time: "To a time", offset: "To an offset", by: "By a number of records" };
const EARLIER_JOBS = { "": "Keep them in a replay, cancel them in a skip", true: "Keep them", false: "Cancel them" };

function effect({ offset, new_offset }: Move): string | null {
  if (offset === null) return null;
  const distance = BigInt(new_offset) - BigInt(offset);
  if (distance === 0n) return "none";
  return distance > 0 ? `skips ${count(String(distance))}` : `repeats ${count(String(-distance))}`;
}

const OFFSETS: Column<Move>[] = [
  { title: "Partition", value: (row) => `${row.topic}-${row.partition}` },
  numbers("Now", (row) => row.offset),
  numbers("Afterwards", (row) => row.new_offset),
];
const OF_CONSUMERS: Column<Move>[] = [...OFFSETS, { title: "Effect", show: effect, class: "right" }];
const OF_QUEUES: Column<Move>[] = [
  ...OFFSETS,
  numbers("Repeats", (row) => row.repeated_jobs ?? null),
  numbers("Keeps", (row) => row.kept_jobs ?? null),
  numbers("Cancels", (row) => row.dropped_jobs ?? null),
];

export function Reset({ group, topics, queue, active, close }: Props) {
  const [way, setWay] = useState("earliest");
  const [moves, setMoves] = useState<Move[]>();
  async function preview({ topic, partition, time, value, earlier }: Values) {
    const query = {
      group,
      way,
      partition,
      keep_unfinished: earlier,
      topic: topic === ALL ? "" : topic,
      value: time ? new Date(time).getTime() : value,
    };
    setMoves(await request<Move[]>(apiUrl("group/reset", query)));
  }
  const warning = active && (
    <Notice tone="warn" title="This group has members">
      Stop its consumers before you apply the change.
    </Notice>
  );
  if (moves) {
    const dropped = moves.reduce((sum, row) => sum + (row.dropped_jobs ?? 0), 0);
    const body = { group, moves, keeps_unfinished: moves.some((row) => row.keeps_unfinished) };
    return (
      <Form key="apply" submit="Apply" danger cancel={close} run={() => change("group/reset", body).then(close)}>
        {warning}
        {dropped > 0 && (
          <Notice tone="warn" title={`Unfinished jobs that this cancels: ${count(dropped)}`}>
            They lie before the new offsets, and will never run.
          </Notice>
        )}
        <Card>
          <Table
            rows={moves}
            columns={queue ? OF_QUEUES : OF_CONSUMERS}
            id={(row) => `${row.topic}-${row.partition}`}
            empty={<Empty title="No offsets to change" />}
          />
        </Card>
      </Form>
    );
  }
  return (
    <Form submit="Preview" cancel={close} run={preview}>
      {warning}
      <div class="fields">
        <Select label="Topic" name="topic" options={[ALL, ...topics]} />
        <Input label="Partition" name="partition" pattern="\d+" placeholder="all" />
      </div>
      <Select label="Move" options={WAYS} onChoose={setWay} />
      {way === "time" && <Input label="Time" name="time" type="datetime-local" step="1" required />}
      {way === "offset" && <Input label="Offset" name="value" pattern="\d+" required />}
      {way === "by" && <Input label="Records" name="value" pattern="-?\d+" required hint="A negative number repeats records." />}
      {queue && <Select label="Unfinished jobs before that" name="earlier" options={EARLIER_JOBS} />}
    </Form>
  );
}
