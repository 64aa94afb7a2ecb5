import { change, useApi } from "../api";
import { link, setQuery, useRoute, withQuery } from "../router";
import { type Rights, useSession } from "../session";
import { Code } from "../ui/code";
import { Action, Input, Select, valuesOf } from "../ui/forms";
import { Badge, Card, Page } from "../ui/layout";
import { Empty, Load } from "../ui/states";
import { type Column, numbers, Table } from "../ui/table";
import { Register } from "./register";

type Summary = { subject: string; version: number; id: number; schemaType?: string };
export type Version = Summary & { schema: string; references?: { name: string; subject: string; version: number }[] };
export type Config = { compatibility: string; may: Rights };

const LEVELS = ["BACKWARD", "BACKWARD_TRANSITIVE", "FORWARD", "FORWARD_TRANSITIVE", "FULL", "FULL_TRANSITIVE", "NONE"];
const COLUMNS: Column<Summary>[] = [
  { title: "Subject", value: (row) => row.subject, show: (row) => <a href={link("schemas", row.subject)}>{row.subject}</a> },
  { title: "Format", value: (row) => row.schemaType ?? "AVRO", show: (row) => <Badge>{row.schemaType ?? "AVRO"}</Badge> },
  numbers("Latest version", (row) => row.version),
  numbers("Schema id", (row) => row.id, String),
];

export function Schemas() {
  if (useSession().registry) return <Subjects />;
  return (
    <Page title="Schemas">
      <Card>
        <Empty title="The schema registry is off">Set schema_registry_port in this node's configuration.</Empty>
      </Card>
    </Page>
  );
}

function Subjects() {
  const subjects = useApi<Summary[]>("schemas", {}, 30_000);
  const config = useApi<Config>("schemas/config", {}, 30_000).data;
  const { id } = useRoute().query;
  function find(event: Event) {
    event.preventDefault();
    setQuery(valuesOf(event.target as HTMLFormElement));
  }
  const empty = <Empty title="No schemas">Serializers register theirs with the first record.</Empty>;
  return (
    <Page
      title="Schemas"
      actions={
        <>
          {config && <SetLevel {...config} />}
          <Register />
        </>
      }
    >
      <Card>
        <form class="toolbar search" onSubmit={find}>
          <Input key={id} label="Schema id" name="id" pattern="\d+" size={8} defaultValue={id} />
          <button type="submit">Find</button>
          {config && <span class="muted aside">Global compatibility: {config.compatibility}</span>}
        </form>
        {id && <ById id={id} />}
      </Card>
      <Load from={subjects}>
        {(rows) => (
          <Card>
            <Table rows={rows} columns={COLUMNS} id={(row) => row.subject} search="Search subjects" empty={empty} />
          </Card>
        )}
      </Load>
    </Page>
  );
}

function ById({ id }: { id: string }) {
  const found = useApi<{ schema: string; versions: { subject: string; version: number }[] }>("schemas/id", { id }, 0);
  return (
    <Load from={found}>
      {({ schema, versions }) => (
        <>
          <div class="toolbar search">
            {versions.map(({ subject, version }) => (
              <a href={withQuery(link("schemas", subject), { version })}>
                {subject}, version {version}
              </a>
            ))}
            {versions.length === 0 && "Its versions are deleted. Records can still be decoded."}
          </div>
          <Code text={schema} />
        </>
      )}
    </Load>
  );
}

/** Without a subject, it sets the level of all subjects that have none of their own. */
export function SetLevel({ subject, compatibility, may }: Config & { subject?: string }) {
  return (
    <Action
      label={subject ? "Set compatibility" : "Set global level"}
      allowed={may.includes("alter_configs")}
      submit="Save"
      run={(content) => change("schema/compatibility", { subject, content })}
    >
      <Select label="Level" name="compatibility" options={LEVELS} initial={compatibility} />
    </Action>
  );
}
