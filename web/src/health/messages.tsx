// The banners of problems. The node words them (broker/node/health/messages.py), so commands say the same.
import { BookOpen, CircleAlert } from "lucide-preact";
import { sentence } from "../format";
import { Notice } from "../ui/states";

type Problem = { code: string; severity: string; reason: string; action: string };
type Message = { code: string; severity: string; headline: string; reasons: string[]; consequences: string[]; actions: string[]; runbook: string };
export type Health = { problems?: Problem[]; messages?: Message[]; notices?: Problem[] };

const PAGE = /(docs\/[\w/-]+\.md(?:#[\w-]+)?)/;

/** Text in which each path of the manual is a link. The node serves those pages. */
export function WithLinks({ text }: { text: string }) {
  const parts = text.split(PAGE).map((part, index) =>
    index % 2 ? (
      <a key={part} href={part} target="_blank" rel="noreferrer">
        {part}
      </a>
    ) : (
      part
    ),
  );
  return <>{parts}</>;
}

function Banner({ severity, headline, reasons, consequences, actions, runbook }: Message) {
  const isBad = severity === "unhealthy";
  return (
    <div class={`notice message ${isBad ? "bad" : "warn"}`} role={isBad ? "alert" : "status"}>
      <CircleAlert />
      <div>
        <strong>{sentence(headline)}</strong>
        {actions.length > 0 && (
          <p>
            Next step: <WithLinks text={actions.map((action, index) => (index ? sentence(action) : action)).join(". ")} />
          </p>
        )}
        <ul class="muted">
          {reasons.map((reason) => (
            <li key={reason}>{sentence(reason)}</li>
          ))}
          {consequences.map((reason) => (
            <li key={reason}>As a result: {reason}</li>
          ))}
        </ul>
      </div>
      {runbook && (
        <a class="row" href={runbook} target="_blank" rel="noreferrer">
          <BookOpen /> Runbook
        </a>
      )}
    </div>
  );
}

/** During an upgrade, a load balancer may pass this page's request to a node that has no messages yet. */
function asMessage({ code, severity, reason, action }: Problem): Message {
  return { code, severity, headline: reason, reasons: [], consequences: [], actions: action ? [action] : [], runbook: "" };
}

const BEFORE_ACTION: Record<string, string> = {
  retention_held: "To free the space",
  settings_differ: "Unless the nodes are being changed one by one",
};

export function Messages({ problems = [], messages = problems.map(asMessage), notices = [] }: Health) {
  return (
    <>
      {messages.map((message) => (
        <Banner key={message.headline} {...message} />
      ))}
      {notices.map(({ code, reason, action }) => (
        <Notice key={reason} tone="accent" title={reason}>
          {BEFORE_ACTION[code] ?? "Next step"}: <WithLinks text={action} />
        </Notice>
      ))}
    </>
  );
}
