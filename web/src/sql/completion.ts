// What the editor offers: topics where a table can stand, and elsewhere the columns of the query's topics, their fields, and keywords.
import { type Completion, type CompletionContext, type CompletionSource, ifNotIn } from "@codemirror/autocomplete";
import { SQLDialect } from "@codemirror/lang-sql";
import { quoted } from "./names";
import type { Column } from "./query";

/** `columns` takes a query, and is empty if that fails. */
export type Catalog = { topics: () => string[]; columns: (topic: string) => Promise<Column[]> };

const KEYWORDS =
  "all and anti any array as asc asof at between both by case cast check collate column create cross default desc describe distinct do else end " +
  "except exclude exists filter for from full group having ilike in inner intersect interval into is join lambda lateral left like limit natural " +
  "not offset on only or order outer over partition pivot qualify references right select semi show some summarize table then to union unique " +
  "unpivot using values when where window with";
const FUNCTIONS = "avg coalesce count date_trunc header latest lower max median min now sum time_bucket unnest";
const TYPES = "bigint blob boolean date decimal double integer json timestamp timestamptz varchar";
/** As a variable, _timestamp is one word, and not coloured as a type. */
export const DIALECT = SQLDialect.define({ keywords: KEYWORDS, types: TYPES, doubleDollarQuotedStrings: true, specialVar: "?_" });

const RESERVED = new Set([...KEYWORDS.split(" "), "true", "false", "null"]);
const WORDS: Completion[] = `${KEYWORDS} ${FUNCTIONS}`.split(" ").map((label) => ({ label, boost: -1 }));
const TOPICS_MAX = 4;
const BEFORE_TOPIC = String.raw`\b(?:(?:from|join|describe|summarize)\s+(?:latest\s*\(\s*)?)`;
const AT_TOPIC = new RegExp(`${BEFORE_TOPIC}("?[\\w.-]*)$`, "i");
const TOPIC_AND_ALIAS = new RegExp(`${BEFORE_TOPIC}["']?([\\w.-]+)(?=["']?\\s*\\)?\\s*(?:as\\s+)?(\\w*))`, "gi");
const AT_COLUMN = /((?:(?:[\p{L}\d_]+|"[^"]+")\.)*)("?[\p{L}\d_]*)$/u;
const LOOK_BACK_CHARACTERS = 500;

const same = (one: string, other = "") => one.toLowerCase() === other.toLowerCase();
const unquoted = (name: string) => (name.startsWith('"') ? name.slice(1, -1).replaceAll('""', '"') : name);
const textBefore = ({ state, pos }: CompletionContext) => state.sliceDoc(Math.max(0, pos - LOOK_BACK_CHARACTERS), pos);

/** `typed`: the part of the name that is there. If it begins with a quote, the name gets quotes. */
function option(name: string, typed: string, plain: RegExp, detail?: string): Completion {
  if (typed.startsWith('"')) return { label: quoted(name), displayLabel: name, detail };
  return { label: name, apply: plain.test(name) && !RESERVED.has(name.toLowerCase()) ? name : quoted(name), detail };
}

/** From DuckDB's text of a type, such as STRUCT(city VARCHAR, "to" DECIMAL(9,2)). */
function fieldsOf(type: string): Column[] {
  const inside = /^STRUCT\((.*)\)$/s.exec(type)?.[1] ?? "";
  const fields: Column[] = [];
  let depth = 0;
  let parts: string[] = [];
  for (const token of `${inside},`.match(/(?:"[^"]*")+|[(),]|\s+|[^\s"(),]+/g) ?? []) {
    depth += Number(token === "(") - Number(token === ")");
    if (token !== "," || depth) {
      if (parts.length || token.trim()) parts.push(token);
      continue;
    }
    const [name, ...rest] = parts;
    if (name) fields.push({ name: unquoted(name), type: rest.join("").trim() });
    parts = [];
  }
  return fields;
}

function topicsAt(context: CompletionContext, catalog: Catalog) {
  const typed = AT_TOPIC.exec(textBefore(context))?.[1];
  if (typed === undefined) return null;
  const shown = catalog.topics().filter((name) => !name.startsWith("_") || typed.includes("_"));
  const options = shown.map((name) => option(name, typed, /^(?!.*--)/, "topic"));
  return { from: context.pos - typed.length, options };
}

async function columnsAt(context: CompletionContext, catalog: Catalog) {
  const before = textBefore(context);
  const [, qualifier = "", typed = ""] = AT_COLUMN.exec(before) ?? [];
  if (AT_TOPIC.test(before) || /^\d/.test(qualifier + typed) || !(qualifier || typed || context.explicit)) return null;
  const named = [...context.state.doc.toString().matchAll(TOPIC_AND_ALIAS)].flatMap(([, name, alias]) =>
    catalog.topics().flatMap((topic) => (same(topic, name) ? [{ topic, alias }] : [])),
  );
  const path = (qualifier.match(/"[^"]+"|[^".]+/g) ?? []).map(unquoted);
  const table = named.find(({ topic, alias }) => path[0] && (same(path[0], alias) || same(path[0], topic)));
  const topics = table ? [table.topic] : [...new Set(named.map(({ topic }) => topic))].slice(0, TOPICS_MAX);
  let columns = (await Promise.all(topics.map(catalog.columns))).flat();
  for (const step of path.slice(table ? 1 : 0)) columns = columns.flatMap(({ name, type }) => (same(name, step) ? fieldsOf(type) : []));
  const distinct = [...new Map(columns.map((column) => [column.name, column])).values()];
  const options = distinct.map(({ name, type }) => option(name, typed, /^[a-z_]\w*$/i, type.split("(")[0]));
  return { from: context.pos - typed.length, options };
}

function wordsAt(context: CompletionContext) {
  const before = textBefore(context);
  const typed = /(?<![\w."])[a-z]\w+$/i.exec(before)?.[0];
  if (!typed || AT_TOPIC.test(before)) return null;
  const options = WORDS.filter(({ label }) => label.startsWith(typed.toLowerCase()) && label.length > typed.length);
  return WORDS.some(({ label }) => same(label, typed)) ? null : { from: context.pos - typed.length, options };
}

export function completions(catalog: Catalog): CompletionSource[] {
  const sources: CompletionSource[] = [(context) => topicsAt(context, catalog), (context) => columnsAt(context, catalog), wordsAt];
  return sources.map((source) => ifNotIn(["String", "LineComment", "BlockComment"], source));
}
