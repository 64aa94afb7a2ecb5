import { change, useApi } from "../api";
import { bytes, millis } from "../format";
import { Action, Input, Select } from "../ui/forms";
import { Badge, Card } from "../ui/layout";
import { FieldsWithLosses, Losses } from "../ui/losses";
import { Load } from "../ui/states";
import { type Column, Table } from "../ui/table";

type Setting = { name: string; value: string | null; source: string; changed: boolean; read_only: boolean };

function inWords({ name, value }: Setting): string {
  if (!Number.isSafeInteger(Number(value)) || Number(value) < 1000) return "";
  if (name.endsWith(".ms")) return millis(value);
  return name.endsWith(".bytes") ? bytes(value) : "";
}

/** The settings of a topic, or of a broker. */
export function Settings({ topic, broker, allowed }: { topic?: string; broker?: string; allowed: boolean }) {
  const path = broker ? "broker/settings" : "topic/settings";
  const settings = useApi<Setting[]>(path, { topic, broker });
  function actions({ name, value, source, read_only }: Setting) {
    if (read_only) return null;
    const scope = source === "broker" ? broker : "all";
    const setting = { kind: broker ? "broker" : "topic", owner: broker ?? topic, name };
    const warning = /retention|cleanup/.test(name) ? "This can delete records for good." : "";
    return (
      <span class="row end">
        {(broker ? ["broker", "all brokers"] : ["topic"]).includes(source) && (
          <Action
            label="Reset"
            title={`Reset ${name}`}
            look="small"
            allowed={allowed}
            submit="Reset"
            run={() => change(path, { topic, broker: scope, name, value: null })}
          >
            <p>
              {broker
                ? `This removes the value for ${scope === "all" ? "all nodes" : `node ${broker}`}.`
                : "The topic will use the cluster's default."}{" "}
              {warning}
            </p>
            <Losses of="setting" query={setting} />
          </Action>
        )}
        <Action
          label="Edit"
          title={`Edit ${name}`}
          look="small"
          allowed={allowed}
          submit="Save"
          run={(values) => change(path, { topic, name, ...values })}
        >
          <FieldsWithLosses of="setting" query={(typed) => ({ ...setting, value: typed.value ?? value ?? "" })}>
            <Input label="Value" name="value" defaultValue={value ?? ""} hint={warning} />
          </FieldsWithLosses>
          {broker && <Select label="Applies to" name="broker" options={{ all: "All nodes", [broker]: `Node ${broker}` }} initial={scope} />}
        </Action>
      </span>
    );
  }
  const columns: Column<Setting>[] = [
    { title: "Setting", value: (row) => row.name },
    {
      title: "Value",
      show: (row) => (
        <span class="row">
          <code>{row.value}</code>
          <small class="muted">{inWords(row)}</small>
        </span>
      ),
    },
    { title: "Source", value: (row) => row.source, show: (row) => <Badge tone={row.changed ? "accent" : "plain"}>{row.source}</Badge> },
    { title: "", show: actions },
  ];
  const changedFirst = (one: Setting, other: Setting) => Number(other.changed) - Number(one.changed);
  return (
    <Load from={settings}>
      {(rows) => (
        <Card>
          <Table rows={rows.toSorted(changedFirst)} columns={columns} id={(row) => row.name} search="Search settings" />
        </Card>
      )}
    </Load>
  );
}
