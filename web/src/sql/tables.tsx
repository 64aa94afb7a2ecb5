// The topics that a query can read. Their columns take a query of their own, so they are loaded when a topic is opened.
import { ChevronDown, ChevronRight } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import type { Resource } from "../api";
import { count } from "../format";
import { Card } from "../ui/layout";
import { Empty, Load } from "../ui/states";
import type { Summary } from "../views/topics";
import { firstRows, quoted } from "./names";
import { columnsQuery, useQuery } from "./query";

const TOPICS_MAX = 100;

/** Puts `text` at the editor's cursor, or `whole` into an empty editor. */
type Insert = (text: string, whole?: string) => void;

function Columns({ topic, insert }: { topic: string; insert: Insert }) {
  const { result, error, run } = useQuery();
  useEffect(() => {
    run(columnsQuery(topic));
  }, [topic]);
  return (
    <Load from={{ data: result, error }}>
      {({ columns }) => (
        <ul>
          {columns.map(({ name, type }) => (
            <li key={name} class="row">
              <button type="button" class="link" onClick={() => insert(quoted(name), `select ${quoted(name)} from ${quoted(topic)} limit 100`)}>
                {name}
              </button>
              <small class="muted" title={type}>
                {type}
              </small>
            </li>
          ))}
        </ul>
      )}
    </Load>
  );
}

export function Tables({ topics, insert }: { topics: Resource<Summary[]>; insert: Insert }) {
  const [search, setSearch] = useState("");
  const [open, setOpen] = useState("");
  const fits = (name: string) => (search ? name.toLowerCase().includes(search.toLowerCase()) : !name.startsWith("_"));
  const names = (topics.data ?? []).map((row) => row.topic).filter(fits);
  const entry = (name: string) => (
    <li key={name}>
      <div class="row">
        <button
          type="button"
          class="link"
          aria-label={`Columns of ${name}`}
          aria-expanded={name === open}
          onClick={() => setOpen(name === open ? "" : name)}
        >
          {name === open ? <ChevronDown /> : <ChevronRight />}
        </button>
        <button type="button" class="link" title={name} onClick={() => insert(quoted(name), firstRows(name))}>
          {name}
        </button>
      </div>
      {name === open && <Columns topic={name} insert={insert} />}
    </li>
  );
  return (
    <Card title="Topics">
      <div class="tables">
        <input type="search" aria-label="Search topics" placeholder="Search topics" onInput={(event) => setSearch(event.currentTarget.value)} />
        <Load from={topics}>{() => (names.length ? <ul>{names.sort().slice(0, TOPICS_MAX).map(entry)}</ul> : <Empty title="No topics" />)}</Load>
        {names.length > TOPICS_MAX && <small class="muted">Search to find the other {count(names.length - TOPICS_MAX)}.</small>}
      </div>
    </Card>
  );
}
