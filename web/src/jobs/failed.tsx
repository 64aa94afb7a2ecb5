// Tasks of Celery or Taskiq that have ended with an exception. They are only counted, unless their group keeps them as dead letters.
import { change } from "../api";
import { count, counted, fromNow } from "../format";
import { Action, DialogButton } from "../ui/forms";
import { Notice } from "../ui/states";
import { type Failure, nameOf, type Summary } from "./search";

export const COUNTS_RESTART = "Failed tasks that are not kept are only counted, until their exception has not occurred for a day.";

/** The number of these tasks, which opens the traceback of the last one. */
export function FailedCount({ failure: { exception, failed, last_failed } }: { failure: Failure }) {
  if (!last_failed) return null;
  return (
    <DialogButton label={`${count(failed)}: traceback`} title={exception} look="small" onlyReads>
      {(close) => (
        <div class="failed-task">
          <p>
            {counted(failed, "task")} failed. The last was {nameOf(last_failed)}, {fromNow(last_failed.time_ms)}.
          </p>
          <pre class="traceback">{last_failed.reason}</pre>
          <p class="muted">These have no dead letter, and cannot be resent. {COUNTS_RESTART}</p>
          <button type="button" onClick={close}>
            Close
          </button>
        </div>
      )}
    </DialogButton>
  );
}

export function KeepFailed({ group, summary, allowed }: { group: string; summary: Summary; allowed: boolean }) {
  if (!summary.advice) return null;
  const keep = (
    <Action label="Keep failed tasks" allowed={allowed} submit="Keep" run={() => change("jobs/keep-failed", { group })}>
      <p>
        From now on, each failed task of <b>{group}</b> becomes a dead letter, until you resend or discard it. Those that have already failed do not.
      </p>
    </Action>
  );
  return (
    <Notice tone="warn" title={`${counted(summary.failed, "task")} failed`} action={keep}>
      {summary.advice}
    </Notice>
  );
}
