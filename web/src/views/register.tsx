import { useState } from "preact/hooks";
import { apiUrl, asApiError, change, request } from "../api";
import { indented } from "../json";
import { go } from "../router";
import { useSession } from "../session";
import { Action, DialogButton, Form, Input, Select, TextArea, type Values, valuesOf } from "../ui/forms";
import { Badge } from "../ui/layout";
import { Notice } from "../ui/states";
import type { Version } from "./schemas";

function reference(line: string) {
  const found = /^(.+?)=(.+):(\d+)$/.exec(line.trim());
  if (!found) throw new Error(`Write the reference '${line}' as NAME=SUBJECT:VERSION`);
  return { name: found[1], subject: found[2], version: Number(found[3]) };
}

function bodyOf({ subject, references = "", ...content }: Values) {
  const lines = references.split("\n").filter((line) => line.trim());
  return { subject, content: { ...content, references: lines.map(reference) } };
}

/** Registers the first version of a subject, or the one that follows `from`. A user who may not do so can still check a schema. */
export function Register({ from, allowed = true }: { from?: Version; allowed?: boolean }) {
  const [problems, setProblems] = useState<string[]>();
  const [forget] = useState(() => () => setProblems(undefined));
  async function register(values: Values) {
    const { id } = await change<{ id: number }>("schema/register", bodyOf(values));
    go("schemas", values.subject ?? "");
    return `Registered with id ${id}`;
  }
  async function check(values: Values) {
    try {
      setProblems((await request<{ messages: string[] }>(apiUrl("schema/check"), bodyOf(values))).messages);
    } catch (error) {
      setProblems([asApiError(error).message]);
    }
  }
  const references = from?.references?.map(({ name, subject, version }) => `${name}=${subject}:${version}`).join("\n");
  // A verdict is outdated when a field changes, and when the dialog opens again.
  const fields = (
    <div class="stack" onInput={(event) => event.target instanceof HTMLSelectElement || forget()} onChange={forget} ref={forget}>
      <div class="fields">
        <Input label="Subject" name="subject" placeholder="orders-value" defaultValue={from?.subject} readOnly={Boolean(from)} required />
        <Select label="Format" name="schemaType" options={{ AVRO: "Avro", PROTOBUF: "Protobuf", JSON: "JSON Schema" }} initial={from?.schemaType} />
      </div>
      <TextArea label="Schema" name="schema" rows={12} defaultValue={from && indented(from.schema)} required />
      <TextArea label="References" name="references" rows={2} defaultValue={references} hint="One on each line, as in common/money.proto=money:2" />
      {problems?.length === 0 && (
        <div role="status">
          <Badge tone="good">Valid and compatible</Badge>
        </div>
      )}
      {problems?.map((problem) => (
        <Notice key={problem} tone="warn" title={problem} />
      ))}
    </div>
  );
  if (useSession().read_only || !allowed)
    return (
      <DialogButton label="Check a schema" onlyReads>
        {(close) => (
          <Form submit="Check only" run={check} cancel={close}>
            {fields}
          </Form>
        )}
      </DialogButton>
    );
  return (
    <Action label={from ? "New version" : "Register schema"} look="primary" submit="Register" run={register}>
      {fields}
      <div>
        <button type="button" onClick={({ currentTarget: { form } }) => form?.reportValidity() && check(valuesOf(form))}>
          Check only
        </button>
      </div>
    </Action>
  );
}
