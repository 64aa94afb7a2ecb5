import { useApi } from "../api";
import { go } from "../router";
import { useSession } from "../session";
import { Select } from "../ui/forms";
import { Page } from "../ui/layout";
import { Settings } from "./settings";

export function BrokerSettings({ node }: { node?: string }) {
  const { may, node_id } = useSession();
  const broker = node ?? String(node_id);
  const nodes = useApi<number[]>("brokers").data?.map(String) ?? [broker];
  const choice = <Select key={broker} label="Node" options={nodes} initial={broker} onChoose={(other) => go("settings", other)} />;
  return (
    <Page title="Broker settings" actions={choice}>
      <Settings broker={broker} allowed={may.includes("alter_configs")} />
    </Page>
  );
}
