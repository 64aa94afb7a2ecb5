// The table of records in the console and at /live. One row at a time is open and shows its details.
import { ChevronDown, ChevronRight } from "lucide-preact";
import type { ComponentChildren as Children } from "preact";
import { bytes, moment } from "../format";
import { Badge } from "../ui/layout";
import { type Column, minor, numbers, Table } from "../ui/table";
import type { Data, Row } from "./search";
import { argumentsOf, TaskName } from "./task";

const PREVIEW_CHARACTERS = 1000;

type Props<T> = { rows: T[]; id: (row: T) => string; topic?: (row: T) => string; empty?: Children };
type Opening<T> = { open?: string; setOpen: (id: string) => void; details: (row: T) => Children };

export function Preview({ format, text }: Data) {
  if (format === "null") return <span class="muted">null</span>;
  return (
    <>
      {format !== "text" && <Badge tone={format === "schema" ? "accent" : "plain"}>{format}</Badge>} <code>{text.slice(0, PREVIEW_CHARACTERS)}</code>
    </>
  );
}

function dataColumns<T extends Row>(rows: T[]): Column<T>[] {
  if (!rows.some((row) => row.task))
    return [
      { title: "Key", show: (row) => <Preview {...row.key} />, class: "clip key" },
      { title: "Value", show: (row) => <Preview {...row.value} />, class: "clip value" },
    ];
  return [
    { title: "Task", show: ({ task, value }) => task && <TaskName name={task.name} value={value.text} />, class: "clip task" },
    { title: "Id", show: ({ task, key }) => (task ? <code>{task.id}</code> : <Preview {...key} />), class: "clip key", minor: true },
    { title: "Arguments", show: ({ task, value }) => (task?.args ? <code>{argumentsOf(task)}</code> : <Preview {...value} />), class: "clip value" },
  ];
}

export function RecordTable<T extends Row>({ rows, id, topic, empty, open, setOpen, details }: Props<T> & Opening<T>) {
  const toggle = (row: T) => setOpen(id(row) === open ? "" : id(row));
  function opener(row: T) {
    const isOpen = id(row) === open;
    return (
      <button type="button" class="link" aria-expanded={isOpen} onClick={() => toggle(row)}>
        {isOpen ? <ChevronDown /> : <ChevronRight />}
        {moment(row.timestamp)}
      </button>
    );
  }
  const columns: Column<T>[] = [
    { title: "Time", show: opener },
    ...(topic ? [{ title: "Topic", show: (row: T) => <Badge>{topic(row)}</Badge> }] : []),
    minor(numbers("Partition", (row) => row.partition)),
    minor(numbers("Offset", (row) => row.offset)),
    ...dataColumns(rows),
    minor(numbers("Size", (row) => row.key.size_bytes + row.value.size_bytes, bytes)),
  ];
  return (
    <div class="records">
      <Table rows={rows} columns={columns} id={id} empty={empty} open={toggle} below={(row) => id(row) === open && details(row)} />
    </div>
  );
}
