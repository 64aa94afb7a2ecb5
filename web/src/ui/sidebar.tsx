import {
  Archive,
  ArrowRightLeft,
  Braces,
  CalendarClock,
  Database,
  History,
  Layers,
  LayoutDashboard,
  ListChecks,
  LogOut,
  Network,
  Settings,
  ShieldCheck,
  SunMoon,
  Timer,
  Users,
} from "lucide-preact";
import { change } from "../api";
import { link, useRoute } from "../router";
import { type Session, useSession } from "../session";
import { Badge } from "./layout";

const seesStatus = ({ public_status, may }: Session) => public_status || may.includes("describe");
const seesSettings = ({ may }: Session) => may.includes("describe_configs");
const seesAccess = (session: Session) => session.may.includes("describe") || seesSettings(session);

const SECTIONS = [
  { path: "", title: "Overview", Icon: LayoutDashboard, shown: seesStatus },
  { path: "topics", title: "Topics", Icon: Layers },
  { path: "groups", title: "Groups", Icon: Users },
  { path: "jobs", title: "Jobs", Icon: ListChecks },
  { path: "schedules", title: "Schedules", Icon: CalendarClock },
  { path: "sql", title: "SQL", Icon: Database },
  { path: "schemas", title: "Schemas", Icon: Braces },
  { path: "mirrors", title: "Mirrors", Icon: ArrowRightLeft, shown: seesStatus },
  { path: "bucket", title: "Bucket", Icon: Archive, shown: seesStatus },
  { path: "backups", title: "Backups", Icon: History, shown: seesStatus },
  { path: "access", title: "Access", Icon: ShieldCheck, shown: seesAccess },
  { path: "settings", title: "Broker settings", Icon: Settings, shown: seesSettings },
  { path: "raft", title: "Raft", Icon: Network, shown: seesStatus },
  { path: "requests", title: "Request time", Icon: Timer, shown: seesStatus },
];

export function applyStoredTheme() {
  document.documentElement.style.colorScheme = localStorage.getItem("theme") ?? "";
}

function switchTheme() {
  const system = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  localStorage.setItem("theme", (localStorage.getItem("theme") ?? system) === "dark" ? "light" : "dark");
  applyStoredTheme();
}

export function Brand() {
  return (
    <div class="brand">
      <img src="icon.svg" alt="" width="28" height="28" />
      Chronik
    </div>
  );
}

export function Sidebar() {
  const session = useSession();
  const [section] = useRoute().path;
  return (
    <aside>
      <button type="button" class="skip" onClick={() => document.querySelector("main")?.focus()}>
        Skip to content
      </button>
      <Brand />
      <nav aria-label="Main">
        {SECTIONS.filter(({ shown }) => shown?.(session) ?? true).map(({ path, title, Icon }) => (
          <a key={path} href={link(path)} aria-current={path === section ? "page" : undefined}>
            <Icon />
            {title}
          </a>
        ))}
      </nav>
      <footer>
        {session.read_only && <Badge tone="warn">Read-only</Badge>}
        <button type="button" onClick={switchTheme}>
          <SunMoon />
          Switch theme
        </button>
        {session.logged_in && (
          <button type="button" onClick={() => change("logout", {})}>
            <LogOut />
            Log out {session.user}
          </button>
        )}
        <small>
          Node {session.node_id} · version {session.version}
        </small>
      </footer>
    </aside>
  );
}
