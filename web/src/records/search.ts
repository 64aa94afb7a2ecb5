// Pages of records, and the live tail.
import { useEffect, useRef, useState } from "preact/hooks";
import { apiUrl, asApiError, CHANGED, type Resource, request } from "../api";
import type { Long } from "../json";

const TAIL_MS = 1000;
/** On a busy topic, the tail rests so many times as long as its request has taken. */
const REST_FACTOR = 10;
const TAIL_MS_MAX = 5000;
const PAGE_ROWS = 50;

/** A key or a value. `text` may be `cut`. `message`: its Protobuf type. `problem`: why it could not be decoded. */
export type Data = {
  format: "null" | "text" | "base64" | "schema" | "hex" | "integer" | "unsigned" | "msgpack";
  text: string;
  size_bytes: number;
  cut: boolean;
  schema_id?: number;
  message?: string;
  problem?: string;
  /** The stored bytes of what a schema has decoded. */
  base64?: string;
};
/** Of Celery. `args` and `kwargs` are Python's representations. */
export type Task = { name: string; id: string; args: string; kwargs: string; retries: Long; eta: string };
export type Row = { partition: number; offset: Long; timestamp: Long; key: Data; value: Data; task?: Task | null };
export type Place = { topic: string; partition: number; offset: Long };
/** `origin`: of a dead letter. */
export type FullRecord = Row & {
  headers: { name: string; value: Data }[];
  headers_json: string | null;
  reason: string | null;
  origin: (Place & { group: string }) | null;
};
export type Offsets = Record<string, Long>;
export type Views = { key_view?: string; value_view?: string };
export type Search = Views & { topic: string; start: string; at?: string; partition?: string; filter?: string };
/** `next`: where the search continues, null at its end. `left`: offsets from there on. `unavailable`: partitions without a leader. */
export type Found = { records: Row[]; next: Offsets | null; ends: Offsets; scanned: number; left: number; unavailable: number[]; damaged: string[] };

/** It has `stop` while the search goes on to fill the page. */
type Results = Resource<Found> & { stop?: () => void };

export const idOf = (row: Row) => `${row.partition}-${row.offset}`;

/** The page that begins at `position`. While `live`, new records are put before it, unless the row `open` is among them. */
export function useRecords(search: Search, position: Offsets | undefined, live: boolean, open?: string): Results {
  const [state, setState] = useState<Results>({});
  const wanted = JSON.stringify({ ...search, position });
  const opened = useRef(open);
  opened.current = open;
  useEffect(() => {
    let newest = 0;
    let timer = 0;
    function stop() {
      newest += 1;
      setState(({ data }) => ({ data }));
    }
    async function load(before?: Found) {
      const own = ++newest;
      clearTimeout(timer);
      const result: Resource<Found> = { data: before };
      const started = performance.now();
      const isHeld = () => before && (document.hidden || before.records.some((row) => idOf(row) === opened.current));
      try {
        if (!isHeld()) {
          const found = await request<Found>(apiUrl("records"), { ...JSON.parse(wanted), since: before?.ends });
          if (!isHeld()) result.data = before ? joined(before, found) : found;
        }
        while (!live && own === newest && result.data?.next && result.data.records.length < PAGE_ROWS) {
          const { records, scanned, next } = result.data;
          setState({ ...result, stop });
          const more: Found = await request(apiUrl("records"), { ...JSON.parse(wanted), position: next, rows: PAGE_ROWS - records.length });
          const unavailable = [...new Set([...result.data.unavailable, ...more.unavailable])];
          const damaged = [...new Set([...result.data.damaged, ...more.damaged])];
          result.data = { ...more, unavailable, damaged, records: [...records, ...more.records], scanned: scanned + more.scanned };
        }
      } catch (error) {
        result.error = asApiError(error);
      }
      if (own !== newest) return;
      setState(result);
      const restMs = Math.min(Math.max(TAIL_MS, REST_FACTOR * (performance.now() - started)), TAIL_MS_MAX);
      if (live) timer = setTimeout(() => load(result.data), restMs);
    }
    const reload = () => load();
    setState({});
    reload();
    addEventListener(CHANGED, reload);
    return () => {
      newest += 1;
      clearTimeout(timer);
      removeEventListener(CHANGED, reload);
    };
  }, [wanted, live]);
  return state;
}

function joined(before: Found, found: Found): Found {
  const records = [...found.records, ...before.records].slice(0, PAGE_ROWS);
  const damaged = [...new Set([...found.damaged, ...before.damaged])].slice(0, PAGE_ROWS);
  return { ...found, records, damaged, ends: { ...before.ends, ...found.ends }, scanned: before.scanned + found.scanned };
}
