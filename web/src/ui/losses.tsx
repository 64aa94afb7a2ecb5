// The jobs and open letters that a change drops, in the dialog that confirms it.
import type { ComponentChildren as Children } from "preact";
import { useEffect, useState } from "preact/hooks";
import { useApi } from "../api";
import { type Values, valuesOf } from "./forms";
import { Notice } from "./states";

const TYPING_MS = 300;

type Subject = "group" | "topic" | "setting" | "partitions";
type Query = Record<string, string | undefined>;

/** Counts when the dialog opens, and shows nothing if nothing is dropped. */
export function Losses({ of, query }: { of: Subject; query: Query }) {
  const { data, error } = useApi<{ lines: string[] }>(`losses/${of}`, query, 0);
  const lines = error ? [`this may drop jobs that could not be counted: ${error.message}`] : data?.lines;
  if (!lines) return <p class="muted">Counting the jobs that this affects…</p>;
  return (
    <>
      {lines.map((line) => (
        <Notice key={line} tone="warn" title={line.charAt(0).toUpperCase() + line.slice(1)} />
      ))}
    </>
  );
}

/** Fields of a form, followed by the losses for their present values. */
export function FieldsWithLosses({ of, query, children }: { of: Subject; query: (values: Values) => Query; children: Children }) {
  const [typed, setTyped] = useState<Values>({});
  const [counted, setCounted] = useState(typed);
  useEffect(() => {
    const timer = setTimeout(() => setCounted(typed), TYPING_MS);
    return () => clearTimeout(timer);
  }, [typed]);
  return (
    <div class="stack" onInput={(event) => setTyped(valuesOf((event.target as HTMLInputElement).form as HTMLFormElement))}>
      {children}
      <Losses of={of} query={query(counted)} />
    </div>
  );
}
