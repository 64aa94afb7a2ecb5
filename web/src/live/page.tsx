// The page at /live shows the console's table of records. It uses none of the console's routes, which may be off.
import { render } from "preact";
import { useEffect, useState } from "preact/hooks";
import { request } from "../api";
import { counted } from "../format";
import { RecordTable } from "../records/table";
import { Code } from "../ui/code";
import { Form, Input, Select, type Values } from "../ui/forms";
import { Card, Page } from "../ui/layout";
import { Empty, Notice } from "../ui/states";
import { type LiveRow, PER_SECOND, type Subscription, useFeed } from "./feed";

const STARTS = { now: "Now", "10m": "10 minutes ago", "1h": "An hour ago", beginning: "Oldest" };

function Tail({ wanted, login, setLogin }: { wanted: Subscription; login?: Values; setLogin: (login: Values) => void }) {
  const [paused, setPaused] = useState(false);
  const [open, setOpen] = useState("");
  const { rows, shown, skipped, problem, gaps, denied } = useFeed(wanted, paused || open !== "", login);
  const details = (row: LiveRow) => (
    <div class="stack">
      <Code text={row.value.text} />
      <pre>{[`Key: ${row.key.text}`, ...row.headers.map((one) => `${one.name}: ${one.value ?? one.value_base64 ?? null}`)].join("\n")}</pre>
      <pre>{`chronik consume ${row.topic} --partition ${row.partition} --from-offset ${row.offset} --count 1`}</pre>
    </div>
  );
  return (
    <>
      {problem && <Notice tone="bad" title={problem} />}
      {Object.entries(gaps).map(([place, offsets]) => (
        <Notice key={place} tone="warn" title={`Offsets ${offsets} of ${place} no longer exist`} />
      ))}
      {denied && (
        <Form submit="Log in" run={async (values) => setLogin(values)}>
          <Input label="User" name="user" autocomplete="username" required />
          <Input label="Password" name="password" type="password" autocomplete="current-password" />
        </Form>
      )}
      <Card>
        <div class="toolbar">
          <output>
            {counted(shown, "record")}
            {skipped > 0 && `, ${skipped} more skipped (over ${PER_SECOND} a second)`}
            {paused ? ", paused" : open && ", paused while a record is open"}
          </output>
          <button type="button" onClick={() => setPaused(!paused)}>
            {paused ? "Continue" : "Pause"}
          </button>
        </div>
        <RecordTable rows={rows} id={(row) => String(row.number)} topic={(row) => row.topic} open={open} setOpen={setOpen} details={details} />
      </Card>
    </>
  );
}

function Live() {
  const [names, setNames] = useState<string[]>([]);
  const [hint, setHint] = useState("");
  const [wanted, setWanted] = useState<Subscription>({ topics: [], from: "now", filter: "" });
  const [login, setLogin] = useState<Values>();
  const change = (part: Partial<Subscription>) => setWanted((old) => ({ ...old, ...part }));
  useEffect(() => {
    const load = () =>
      request<{ topic: string }[]>("/admin/cluster/partitions").then(
        (found) => setNames([...new Set(found.map((one) => one.topic))].filter((name) => !name.startsWith("__"))),
        (error) => setHint(error.message),
      );
    load();
    setInterval(load, 10_000);
  }, []);
  const { topics } = wanted;
  const toggle = (name: string) => change({ topics: topics.includes(name) ? topics.filter((one) => one !== name) : [...topics, name] });
  return (
    <Page title="Live records">
      <div class="card toolbar search">
        <Select label="Start" options={STARTS} onChoose={(from) => change({ from })} />
        <Input label="Filter" name="filter" placeholder="key=user-7" onChange={(event) => change({ filter: event.currentTarget.value })} />
      </div>
      <div class="row topics">
        {names.map((name) => (
          <button key={name} type="button" aria-pressed={topics.includes(name)} onClick={() => toggle(name)}>
            {name}
          </button>
        ))}
      </div>
      {topics.length > 0 && <Tail key={JSON.stringify(wanted)} wanted={wanted} login={login} setLogin={setLogin} />}
      {topics.length === 0 && (names.length ? <Empty title="Choose a topic" /> : <Empty title="No topics">{hint}</Empty>)}
    </Page>
  );
}

render(<Live />, document.body.appendChild(document.createElement("main")));
