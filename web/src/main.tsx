import "uplot/dist/uPlot.min.css";
import "./styles/theme.css";
import "./styles/layout.css";
import "./styles/controls.css";
import "./styles/data.css";
import "./styles/health.css";
import "./styles/jobs.css";
import "./styles/sql.css";
import { render } from "preact";
import { useEffect, useState } from "preact/hooks";
import { CHANGED, LOGGED_OUT, useApi } from "./api";
import { SCHEDULE_PREFIX } from "./jobs/links";
import { useRoute } from "./router";
import { type Session, SessionContext } from "./session";
import { Page } from "./ui/layout";
import { applyStoredTheme, Sidebar } from "./ui/sidebar";
import { Empty, Load } from "./ui/states";
import { Access } from "./views/access";
import { Backups } from "./views/backups";
import { BrokerSettings } from "./views/brokers";
import { Bucket } from "./views/bucket";
import { Group } from "./views/group";
import { Groups } from "./views/groups";
import { Jobs } from "./views/jobs";
import { Login, LoginByLink } from "./views/login";
import { Mirrors } from "./views/mirrors";
import { Overview } from "./views/overview";
import { Raft } from "./views/raft";
import { Requests } from "./views/requests";
import { Schedules } from "./views/schedules";
import { Schemas } from "./views/schemas";
import { Sql } from "./views/sql";
import { Subject } from "./views/subject";
import { Topic } from "./views/topic";
import { Topics } from "./views/topics";

function View() {
  const [section, name, part] = useRoute().path;
  switch (section) {
    case "":
      return <Overview />;
    case "topics":
      return name ? <Topic key={name} topic={name} tab={part ?? "records"} /> : <Topics />;
    case "groups":
      return name ? <Group key={name} group={name} /> : <Groups />;
    case "jobs":
      return name ? <Group key={name} group={name} /> : <Jobs />;
    case "schedules":
      return name ? <Group key={SCHEDULE_PREFIX + name} group={SCHEDULE_PREFIX + name} /> : <Schedules />;
    case "schemas":
      return name ? <Subject key={name} subject={name} /> : <Schemas />;
    case "sql":
      return <Sql />;
    case "mirrors":
      return <Mirrors />;
    case "bucket":
      return <Bucket topic={name} />;
    case "backups":
      return <Backups />;
    case "access":
      return <Access tab={name ?? "users"} />;
    case "settings":
      return <BrokerSettings node={name} />;
    case "raft":
      return <Raft topic={name ?? "__meta"} partition={part ?? "0"} />;
    case "requests":
      return <Requests />;
    default:
      return (
        <Page title="Not found">
          <Empty title="There is no such view">Choose one from the menu.</Empty>
        </Page>
      );
  }
}

function App() {
  const session = useApi<Session>("session", {}, 60_000);
  // Behind a proxy on the node's machine, the session can be readable while a POST needs a login.
  const [refused, setRefused] = useState(false);
  useEffect(() => {
    addEventListener(LOGGED_OUT, () => setRefused(true));
    addEventListener(CHANGED, () => setRefused(false));
  }, []);
  const { path, query } = useRoute();
  if (path[0] === "login") return <LoginByLink key={query.ticket} ticket={query.ticket ?? ""} />;
  if (refused || session.error?.status === 401) return <Login offer={session.error?.login} />;
  if (!session.data)
    return (
      <main>
        <Load from={session}>{() => null}</Load>
      </main>
    );
  return (
    <SessionContext.Provider value={session.data}>
      <Sidebar />
      <main tabIndex={-1}>
        <View />
      </main>
    </SessionContext.Provider>
  );
}

applyStoredTheme();
render(<App />, document.getElementById("app") ?? document.body);
