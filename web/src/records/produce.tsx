import { useState } from "preact/hooks";
import { change, useApi } from "../api";
import type { Long } from "../json";
import { useSession } from "../session";
import { Action, Input, Select, TextArea, type Values } from "../ui/forms";
import { Load, Notice } from "../ui/states";
import type { FullRecord, Place } from "./search";

/** The latest schemas of a topic. `problem`: why they are unknown. */
type Schemas = Partial<Record<"key" | "value", { id: number; messages: string[] }>> & { problem?: string };
export type Written = { topic: string; partition: number; offset: Long };
export const writtenText = ({ topic, partition, offset }: Written) => `Written to ${topic}-${partition} at offset ${offset}`;

/** A text area turns every line end into \n. This restores those of `original`, unless they are mixed and the text has changed. */
function withLineEnds(typed: string, original: string): string {
  if (typed === original.replace(/\r\n?/g, "\n")) return original;
  const [end, ...others] = new Set(original.match(/\r\n?|\n/g));
  return end && !others.length ? typed.replaceAll("\n", end) : typed;
}

type Props = { topic: string; allowed: boolean; from?: FullRecord; letter?: Place; audience?: string };

/** Writes a new record, or an edited copy of `from`. `letter`: its place, if it is an open dead letter. `audience` says who gets it. */
export function Produce({ topic, allowed, from, letter, audience }: Props) {
  function data(values: Values, part: "key" | "value") {
    const original = from?.[part];
    const format = values[`${part}_format`];
    const text = withLineEnds(values[part] ?? "", original?.text ?? "");
    // Encoding the same JSON again can give other bytes, and so another key.
    if (format === "schema" && text === original?.text && original.base64 !== undefined) return { format: "base64", text: original.base64 };
    const noKey = part === "key" && !text && original?.format !== "text";
    return { format: noKey ? "null" : format, text, schema_id: original?.schema_id, message: values[`${part}_message`] ?? original?.message };
  }
  async function send(values: Values) {
    const record = { topic, partition: values.partition || null, key: data(values, "key"), value: data(values, "value"), headers: values.headers };
    return writtenText(await change<Written>(letter ? "jobs/edit" : "records/produce", { ...record, letter }));
  }
  return (
    <Action
      label={from ? "Edit and resend" : "Produce record"}
      title={letter ? "Edit and resend" : `Produce to ${topic}`}
      look={from ? undefined : "primary"}
      allowed={allowed}
      submit={letter ? "Resend" : "Produce"}
      run={send}
    >
      {audience && <p>{audience}</p>}
      <TextArea label="Key" name="key" rows={1} defaultValue={from?.key.text} />
      <TextArea label="Value" name="value" rows={8} defaultValue={from?.value.text} />
      <TextArea label="Headers" name="headers" rows={2} defaultValue={from?.headers_json ?? ""} placeholder='{"source": "console"}' />
      <Formats topic={topic} from={from} />
      {!letter && (
        <Input
          label="Partition"
          name="partition"
          type="number"
          min="0"
          placeholder="by key"
          defaultValue={from ? String((from.origin ?? from).partition) : ""}
        />
      )}
    </Action>
  );
}

function Formats({ topic, from }: { topic: string; from?: FullRecord }) {
  return (
    <Load from={useApi<Schemas>("records/schemas", { topic }, 0)}>
      {(schemas) => (
        <>
          {schemas.problem && (
            <Notice tone="warn" title="This topic may have a schema">
              {schemas.problem}
            </Notice>
          )}
          <div class="columns">
            <Format part="key" title="Key" schemas={schemas} from={from} />
            <Format part="value" title="Value" schemas={schemas} from={from} />
          </div>
        </>
      )}
    </Load>
  );
}

function Format({ part, title, schemas, from }: { part: "key" | "value"; title: string; schemas: Schemas; from?: FullRecord }) {
  const [latest, original] = [schemas[part], from?.[part]];
  const [format, setFormat] = useState<string>(original?.format ?? (latest || schemas.problem ? "schema" : "text"));
  const schema = original?.schema_id ? `JSON, by schema ${original.schema_id}` : "JSON, by the topic's schema";
  const options = { text: "Text", base64: "Base64", ...(useSession().registry && { schema }), null: "Null" };
  const messages = latest && format === "schema" && (original?.schema_id ?? latest.id) === latest.id ? latest.messages : [];
  return (
    <div class="stack">
      <Select label={`${title} format`} name={`${part}_format`} options={options} initial={format} onChoose={setFormat} />
      {messages.length > 1 && <Select label={`${title} message`} name={`${part}_message`} options={messages} initial={original?.message} />}
      {latest && ["text", "base64"].includes(format) && (
        <Notice tone="warn" title="This topic has a schema">
          Its consumers may fail on other data.
        </Notice>
      )}
    </div>
  );
}
