// What the list of groups says about a queue, and whether its jobs fail.
import type { Summary } from "../views/groups";

/** `failed_attempts` is a total, and the two `recent` numbers cover the last minute. */
export type Activity = Record<"unfinished" | "running" | "retrying" | "dying" | "failed_attempts" | "recent_done" | "recent_failed", number>;

export const isQueue = (row: Summary) => row.type === "share";

/** Routine retries among successes do not count. gateway/console/routes/groups.py has the rule. */
export const failsNow = (row: Summary) => Boolean(row.fails_now);

export const hasRecentFailures = ({ activity }: Summary) => Boolean(activity?.retrying || activity?.recent_failed);

export const hasOpenFailures = (row: Summary) => failsNow(row) || Boolean(row.open_letters);

/** Failed tasks that are not kept are counted for a day, so this also includes queues that work again. */
export const mayHaveFailures = (row: Summary) => hasOpenFailures(row) || hasRecentFailures(row) || Boolean(row.activity?.failed_attempts);

function urgency(row: Summary): number {
  if (failsNow(row)) return row.status === "failing" ? 4 : 3;
  if (row.open_letters) return 2;
  return row.status && row.status !== "ok" ? 1 : 0;
}

/** The queues among `groups`, with the most urgent first. */
export const queuesOf = (groups: Summary[]) => groups.filter(isQueue).sort((one, other) => urgency(other) - urgency(one));
