import { change, useApi } from "../api";
import { useSession } from "../session";
import { Action, Input, Select } from "../ui/forms";
import { Badge, Card } from "../ui/layout";
import { Empty, Load, Notice } from "../ui/states";
import { type Column, Table } from "../ui/table";

type Acl = Record<"principal" | "permission" | "operation" | "resource" | "name" | "pattern" | "host", string>;

const OPERATIONS = ["read", "write", "describe", "create", "delete", "alter", "describe-configs", "alter-configs", "idempotent-write", "all"];

export function Acls() {
  const found = useApi<{ acls: Acl[]; enforced: boolean }>("acls");
  const allowed = useSession().may.includes("alter");
  const remove = (acl: Acl) => (
    <Action label="Remove" title="Remove ACL" look="small" danger allowed={allowed} submit="Remove" run={() => change("acls/remove", acl)}>
      <p>
        This removes the rule: {acl.permission} <b>{acl.principal}</b> to {acl.operation} the {acl.resource} <b>{acl.name}</b>. It takes effect at
        once.
      </p>
    </Action>
  );
  const columns: Column<Acl>[] = [
    { title: "Principal", value: (row) => row.principal, show: (row) => <b>{row.principal}</b> },
    {
      title: "Permission",
      value: (row) => row.permission,
      show: (row) => <Badge tone={row.permission === "allow" ? "good" : "bad"}>{row.permission}</Badge>,
    },
    { title: "Operation", value: (row) => row.operation },
    { title: "Resource", value: (row) => row.resource },
    { title: "Name", value: (row) => row.name },
    { title: "Pattern", value: (row) => row.pattern },
    { title: "Host", value: (row) => row.host },
    { title: "", show: remove, class: "right" },
  ];
  return (
    <Load from={found}>
      {({ acls, enforced }) => (
        <>
          {!enforced && (
            <Notice tone="warn" title="ACLs are not enforced">
              Every client may do everything. docs/guides/security.md shows how to switch them on.
            </Notice>
          )}
          <Card>
            <Table
              rows={acls}
              columns={columns}
              id={(row) => JSON.stringify(row)}
              search="Search ACLs"
              tools={<AddAcl allowed={allowed} />}
              empty={<Empty title="No ACLs" />}
            />
          </Card>
        </>
      )}
    </Load>
  );
}

function AddAcl({ allowed }: { allowed: boolean }) {
  return (
    <Action label="Add ACL" look="primary" allowed={allowed} submit="Add" run={(values) => change("acls/add", values)}>
      <div class="fields">
        <Input label="Principal" name="principal" placeholder="User:orders-app" required />
        <Input label="Host" name="host" defaultValue="*" required />
      </div>
      <div class="fields">
        <Select label="Permission" name="permission" options={["allow", "deny"]} />
        <Select label="Operation" name="operation" options={OPERATIONS} />
      </div>
      <div class="fields">
        <Select label="Resource" name="resource" options={["topic", "group", "cluster", "transactional-id"]} />
        <Select label="Pattern" name="pattern" options={["literal", "prefixed"]} />
      </div>
      <Input label="Name" name="name" hint="* matches all. Leave it empty for the cluster." />
    </Action>
  );
}
