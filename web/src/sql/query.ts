// Runs a query. The response is JSON Lines: progress, then a result or a failure. To close it stops the query.
import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError, apiUrl, asApiError, contentOf, send } from "../api";
import { quoted } from "./names";

export type Column = { name: string; type: string };
/** Values are DuckDB's own texts, so that no digit is lost. Those of nested types are JSON. */
export type Cell = string | null;
/** `cut`: why there are not all rows, or "". `warnings`: what else is missing. */
export type Result = { columns: Column[]; rows: Cell[][]; cut: string; warnings: string[]; elapsed_ms: number };
export type Progress = { done: number; total: number; waiting: boolean };
type Line = ({ type: "progress" } & Progress) | ({ type: "result" } & Result) | { type: "failure"; message: string; hint: string };
type State = { running?: boolean; stopped?: boolean; progress?: Progress; result?: Result; error?: ApiError };

async function* linesOf(response: Response): AsyncGenerator<Line> {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  while (reader) {
    const { value } = await reader.read().catch(() => ({ value: undefined }));
    if (value === undefined) return;
    const lines = value.split("\n");
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? "";
    for (const line of lines) yield JSON.parse(line);
  }
}

async function execute(wanted: object, signal: AbortSignal, report: (progress: Progress) => void): Promise<Result> {
  const url = apiUrl("sql");
  const response = await send(url, { ...wanted, time_zone: Intl.DateTimeFormat().resolvedOptions().timeZone }, signal);
  if (!response.ok) await contentOf(url, response);
  for await (const line of linesOf(response)) {
    if (line.type === "result") return line;
    if (line.type === "failure") throw new ApiError(0, line.message, line.hint);
    report(line);
  }
  throw new ApiError(0, "The connection ended before the query did", "Run it again");
}

export const columnsQuery = (topic: string) => `from ${quoted(topic)} limit 0`;

export async function columnsOf(topic: string, signal: AbortSignal): Promise<Column[]> {
  return (await execute({ query: columnsQuery(topic) }, signal, () => {})).columns;
}

/** One query at a time. It stops when its view is left. */
export function useQuery() {
  const [state, setState] = useState<State>({});
  const current = useRef<AbortController | null>(null);
  useEffect(() => () => current.current?.abort(), []);
  async function run(query: string, sample_all = false) {
    current.current?.abort();
    current.current = new AbortController();
    const { signal } = current.current;
    const update = (next: State) => signal.aborted || setState(next);
    update({ running: true });
    try {
      update({ result: await execute({ query, sample_all }, signal, (progress) => update({ running: true, progress })) });
    } catch (error) {
      update({ error: asApiError(error) });
    }
  }
  function stop() {
    current.current?.abort();
    setState({ stopped: true });
  }
  return { ...state, run, stop };
}

export const isNumeric = ({ type }: Column) => /^(U?(TINY|SMALL|BIG|HUGE)INT|U?INTEGER|BIGNUM|FLOAT|DOUBLE|DECIMAL\(\d+,\d+\))$/.test(type);
export const isJson = ({ type }: Column) => /^(JSON$|STRUCT\(|MAP\()|\]$/.test(type);
export const isTime = ({ type }: Column) => /^(DATE|TIMESTAMP[\w ]*)$/.test(type);
