import { diffLines } from "diff";
import { change, useApi } from "../api";
import { indented } from "../json";
import { go, link, setQuery, useRoute, withQuery } from "../router";
import { Code } from "../ui/code";
import { Action, Select } from "../ui/forms";
import { Card, Page, Stats } from "../ui/layout";
import { Empty, Load } from "../ui/states";
import { Register } from "./register";
import { type Config, SetLevel, type Version } from "./schemas";

type Details = Config & { versions: number[]; used_by: number[]; shown: Version; compared: Version | null };

export function Subject({ subject }: { subject: string }) {
  const { version, compare } = useRoute().query;
  const details = useApi<Details>("schema", { subject, version, compare }, 0);
  return (
    <Page
      title={subject}
      parent="Schemas"
      actions={details.data && <Actions {...details.data} />}
      deletions={details.data && <Deletions {...details.data} />}
    >
      <Load from={details}>
        {({ versions, compatibility, shown, compared, used_by }) => (
          <>
            <Stats values={{ Format: shown.schemaType ?? "AVRO", "Schema id": shown.id, Versions: versions.length, Compatibility: compatibility }} />
            <Card>
              <div class="toolbar search" key={shown.version}>
                <Select
                  label="Version"
                  options={versions.map(String)}
                  initial={String(shown.version)}
                  onChoose={(version) => setQuery({ version })}
                />
                <Select
                  label="Compare with"
                  options={["none", ...versions.map(String)]}
                  initial={compare}
                  onChoose={(other) => setQuery({ compare: other === "none" ? "" : other })}
                />
                {shown.references?.map((one) => (
                  <a key={one.name} class="button" href={withQuery(link("schemas", one.subject), { version: one.version })}>
                    Uses {one.name}
                  </a>
                ))}
                {used_by.map((id) => (
                  <a key={id} class="button" href={withQuery(link("schemas"), { id })}>
                    Used by schema {id}
                  </a>
                ))}
              </div>
              {compared ? <Difference before={compared.schema} after={shown.schema} /> : <Code text={shown.schema} />}
            </Card>
          </>
        )}
      </Load>
    </Page>
  );
}

function Difference({ before, after }: { before: string; after: string }) {
  const parts = diffLines(indented(before), indented(after), { timeout: 1000 });
  if (!parts) return <Empty title="These versions differ too much to be compared" />;
  const marked = (text: string, sign: string) => text.replace(/^(?=.)/gm, `${sign} `);
  return (
    <pre>
      {parts.map(({ added, removed, value }) => {
        if (added) return <ins class="good">{marked(value, "+")}</ins>;
        return removed ? <del class="bad">{marked(value, "-")}</del> : marked(value, " ");
      })}
    </pre>
  );
}

function Actions({ shown, compatibility, may }: Details) {
  return (
    <>
      <SetLevel subject={shown.subject} compatibility={compatibility} may={may} />
      <Register from={shown} allowed={may.includes("write")} />
    </>
  );
}

function Deletions({ shown, may, versions }: Details) {
  const { subject, version } = shown;
  return (
    <>
      <Action
        label="Delete subject"
        allowed={may.includes("delete")}
        danger
        submit="Delete"
        run={() => change("schema/delete", { subject }).then(() => go("schemas"))}
      >
        <p>
          This deletes all versions of <b>{subject}</b>. Records that use them can still be decoded.
        </p>
      </Action>
      <Action
        label="Delete version"
        allowed={may.includes("delete") && versions.length > 1}
        danger
        submit="Delete"
        run={() => change("schema/delete", { subject, version }).then(() => go("schemas", subject))}
      >
        <p>
          This deletes version {version} of <b>{subject}</b>. Records that use it can still be decoded.
        </p>
      </Action>
    </>
  );
}
