// The upper part of a share group's page.

import { compact, counted } from "../format";
import { WithLinks } from "../health/messages";
import { Chart } from "../ui/chart";
import { Notice } from "../ui/states";
import { Hidden } from "./actions";
import { Board, Failures } from "./board";
import { KeepFailed } from "./failed";
import type { Summary } from "./search";

/** Time in ms, totals of done jobs and of failed attempts, and waiting jobs. */
type Point = [number, number, number, number];
/** `problem`: why there is no `summary`. */
export type Queue = {
  summary?: Summary;
  problem?: string;
  letter_topic: string | null;
  history: Point[];
  paused_topics: string[];
  waiting: { topic: string; records: number; reason: string }[];
  problems: { reason: string; action: string }[];
  /** Each sentence is about a limit that has no effect. */
  idle_limits: string[];
};

const OBSTACLES: Record<string, string> = {
  never_read: "no worker has ever read this topic; check its name, or start one",
  no_members: "no worker reads this topic; start one",
  long_running: "a worker has held one of them for long; see the tab Running",
  key_blocked: "an earlier job of their key fails or does not end; the tab Waiting links to it",
};

/** The group's own limits. Jobs that wait for them are no fault. */
const LIMITS: Record<string, string> = {
  rate_limit: "they begin at the group's rate",
  key_concurrency: "as many jobs of their key run as the group allows",
  key_order: "an earlier job of their key is not finished",
  key_latest: "an older job of their key runs",
};

/** The growth of a total in the minute before each point. */
function perMinute(history: Point[], total: 1 | 2): number[] {
  return history.map((point) => {
    const before = history.findLast(([timeMs]) => timeMs <= point[0] - 60_000) ?? history[0] ?? point;
    return Math.round((point[total] - before[total]) / Math.max(1, (point[0] - before[0]) / 60_000));
  });
}

export function QueueView({
  group,
  mayAct,
  maySet,
  summary,
  problem,
  history,
  paused_topics,
  waiting,
  problems,
  idle_limits,
}: Queue & { group: string; mayAct: boolean; maySet: boolean }) {
  const lines = { waiting: history.map((point) => point[3]), "done/min": perMinute(history, 1), "failed/min": perMinute(history, 2) };
  return (
    <>
      {paused_topics.length > 0 && (
        <Notice tone="accent" title={`Paused: ${paused_topics.includes("*") ? "all topics" : paused_topics.join(", ")}`}>
          Workers get none of these jobs until you press Resume.
        </Notice>
      )}
      {waiting.map(({ topic, records, reason }) => (
        <Notice
          key={topic + reason}
          tone={reason in LIMITS ? "accent" : "warn"}
          title={`${counted(records, "job")} in ${topic}: ${LIMITS[reason] ?? OBSTACLES[reason] ?? `${reason.replaceAll("_", " ")}; chronik lag says what to do`}`}
        />
      ))}
      {problems.map(({ reason, action }) => (
        <Notice key={reason} tone="bad" title={reason}>
          Next step: <WithLinks text={action} />
        </Notice>
      ))}
      {idle_limits.map((sentence) => (
        <Notice key={sentence} tone="warn" title="Check the limits of this group">
          {sentence}
        </Notice>
      ))}
      {problem && (
        <Notice tone="warn" title="The jobs cannot be listed">
          {problem}
        </Notice>
      )}
      {summary && (
        <>
          <Hidden names={summary.hidden} />
          <KeepFailed group={group} summary={summary} allowed={maySet} />
          <div class="columns">
            <Failures group={group} failures={summary.failures} rarer={summary.rarer_failures} />
            <Chart title="Activity" times={history.map(([timeMs]) => timeMs / 1000)} lines={lines} format={compact} />
          </div>
          <Board group={group} summary={summary} mayAct={mayAct} />
        </>
      )}
    </>
  );
}
