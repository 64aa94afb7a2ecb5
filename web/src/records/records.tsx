import { Download, Pause, Play } from "lucide-preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { apiUrl } from "../api";
import { count, counted, moment } from "../format";
import { setQuery, useRoute } from "../router";
import { Input, Select, valuesOf } from "../ui/forms";
import { Card } from "../ui/layout";
import { Empty, Load, Notice } from "../ui/states";
import { RecordDetails } from "./details";
import { idOf, type Offsets, type Row, type Search, useRecords } from "./search";
import { RecordTable } from "./table";

const VIEWS = { "": "Automatic", hex: "Hex", integer: "Integer", unsigned: "Unsigned", msgpack: "MessagePack" };

/** The records of a topic. */
export function Records({ topic }: { topic: string }) {
  const { start = "newest", at, partition, filter, key_view, value_view, live } = useRoute().query;
  const search = { topic, start, at, partition, filter, key_view, value_view };
  const following = Boolean(live) && start === "newest";
  const [searches, setSearches] = useState(0);
  return (
    <Card>
      <SearchForm key={[start, key_view, value_view].join()} search={search} live={following} searched={() => setSearches(searches + 1)} />
      <Results key={JSON.stringify([search, following, searches])} search={search} live={following} />
    </Card>
  );
}

function SearchForm({ search, live, searched }: { search: Search; live: boolean; searched: () => void }) {
  const [start, setStart] = useState(search.start);
  const at = start === search.start ? search.at : undefined;
  // A phone shows only the filter, unless another field is in use.
  const [expanded, setExpanded] = useState(Boolean(start !== "newest" || search.partition || search.key_view || search.value_view));
  const form = useRef<HTMLFormElement>(null);
  useLayoutEffect(() => {
    const field = form.current?.elements.namedItem("filter") as HTMLInputElement;
    field.value = search.filter ?? ""; // a click on a task's name changes it, too
  }, [search.filter]);
  function typed() {
    const { time, offset, ...rest } = valuesOf(form.current as HTMLFormElement);
    return { ...rest, at: time ? new Date(time).getTime() : offset };
  }
  function submit(event: Event) {
    event.preventDefault();
    setQuery(typed());
    searched();
  }
  function follow() {
    setStart("newest");
    setQuery({ ...typed(), live: live ? "" : 1, start: "", at: "" });
  }
  function download(event: Event) {
    if (!form.current?.reportValidity()) return event.preventDefault();
    (event.currentTarget as HTMLAnchorElement).href = apiUrl("records/export", { ...search, ...typed() });
    setQuery(typed());
  }
  return (
    <form ref={form} class={expanded ? "toolbar search" : "toolbar search brief"} onSubmit={submit}>
      <Select
        key={live}
        label="Start"
        name="start"
        options={{ newest: "Newest", oldest: "Oldest", offset: "At offset", time: "At time" }}
        initial={start}
        onChoose={setStart}
      />
      {start === "offset" && <Input label="Offset" name="offset" pattern="\d+" size={10} defaultValue={at} required />}
      {start === "time" && <Input label="Time" name="time" type="datetime-local" step="1" defaultValue={at && moment(at).slice(0, 19)} required />}
      <Input label="Partition" name="partition" pattern="\d+" size={5} placeholder="all" defaultValue={search.partition} />
      <Select label="Keys as" name="key_view" options={VIEWS} initial={search.key_view} onChoose={() => setQuery(typed())} />
      <Select label="Values as" name="value_view" options={VIEWS} initial={search.value_view} onChoose={() => setQuery(typed())} />
      <Input label="Filter" name="filter" placeholder="a word  key=user-7  $.total>100" defaultValue={search.filter} />
      <button type="submit">Search</button>
      <button type="button" class="on-phone" aria-expanded={expanded} onClick={() => setExpanded(!expanded)}>
        Options
      </button>
      <button type="button" aria-pressed={live} onClick={follow}>
        {live ? <Pause /> : <Play />}Live tail
      </button>
      <a class="button" href={apiUrl("records/export", search)} onClick={download} download title="All matching records, as JSON Lines">
        <Download />
        Export
      </a>
    </form>
  );
}

function Results({ search, live }: { search: Search; live: boolean }) {
  const [positions, setPositions] = useState<Offsets[]>([]);
  const { open } = useRoute().query;
  const found = useRecords(search, positions.at(-1), live, open);
  const details = (row: Row) => (
    <RecordDetails topic={search.topic} partition={row.partition} offset={row.offset} key_view={search.key_view} value_view={search.value_view} />
  );
  return (
    <Load from={found}>
      {({ records, next, scanned, left, unavailable, damaged }) => (
        <>
          {unavailable.length > 0 && <Notice tone="warn" title={`Partitions without a leader are left out: ${unavailable.join(", ")}`} />}
          {damaged.length > 0 && (
            <Notice tone="warn" title="Damaged records are left out">
              {damaged.join("; ")}
            </Notice>
          )}
          {found.stop && (
            <div class="toolbar">
              <progress aria-label="Progress of the search" value={scanned} max={scanned + left} />
              <span class="muted">
                {count(scanned)} of about {count(scanned + left)}
              </span>
              <button type="button" onClick={found.stop}>
                Stop
              </button>
            </div>
          )}
          <RecordTable
            rows={records}
            id={idOf}
            open={open}
            setOpen={(open) => setQuery({ open })}
            details={details}
            empty={
              <Empty title={next ? "No match so far" : "No records"}>
                {next ? !found.stop && "Next continues the search." : "Change the search, or wait for new ones with the live tail."}
              </Empty>
            }
          />
          <div class="pager">
            <span>
              {counted(records.length, "record")}
              {search.filter && ` of ${count(scanned)} searched`}
              {live &&
                (records.map(idOf).includes(open ?? "")
                  ? " · the live tail waits while a record is open"
                  : " · live; a busy topic has more than these")}
            </span>
            <button type="button" disabled={!positions.length} onClick={() => setPositions(positions.slice(0, -1))}>
              Previous
            </button>
            <button type="button" disabled={!next || live || Boolean(found.stop)} onClick={() => next && setPositions([...positions, next])}>
              Next
            </button>
          </div>
        </>
      )}
    </Load>
  );
}
