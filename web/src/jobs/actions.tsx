// The dialogs that change jobs. Each counts first, and then acts on just those that it has counted.
import { useEffect, useState } from "preact/hooks";
import { apiUrl, asApiError, change, type Resource, request } from "../api";
import { counted, sentence } from "../format";
import { Action, announce, DialogButton, Form, Select } from "../ui/forms";
import { Load, Notice } from "../ui/states";
import { type Filter, idOf, type Job, nameOf } from "./search";

type Kind = { action: string; one: string; all: string; states: string[]; effect: string; danger?: boolean };
type Plan = { group: string; action: string; jobs: number; plan: string; hidden: string[] };
type Outcome = { message: string; remarks: string[] };

const KINDS: Kind[] = [
  { action: "run-now", one: "Run now", all: "Run all now", states: ["retrying", "delayed"], effect: "will be due at once." },
  {
    action: "cancel",
    one: "Cancel",
    all: "Cancel all",
    states: ["running", "retrying", "delayed", "waiting"],
    effect: "will end without a dead letter. This cannot be undone. A call that has begun is not interrupted.",
    danger: true,
  },
  { action: "resend", one: "Resend", all: "Resend all", states: ["dead"], effect: "will run again in this group, and in no other queue." },
  { action: "discard", one: "Discard", all: "Discard all", states: ["dead"], effect: "will be closed without running again.", danger: true },
];

/** The buttons for jobs that have one of `states`. `job`: the row that has them. */
export function JobActions({ filter, states, job }: { filter: Filter; states: string[]; job?: Job }) {
  const isOne = filter.offset !== undefined;
  return KINDS.filter((kind) => kind.states.some((state) => states.includes(state))).map((kind) => (
    <DialogButton
      key={kind.action}
      label={isOne ? kind.one : filter.search ? kind.all.replace("all", "all matches") : kind.all}
      look={job ? "small" : undefined}
      danger={kind.danger}
    >
      {(close) => <Confirmation kind={kind} filter={filter} job={job} close={close} />}
    </DialogButton>
  ));
}

/** Each button is for those of the ticked jobs that have one of its states. */
export function TickedActions({ filter: { group, search }, ticked }: { filter: Filter; ticked: Job[] }) {
  return KINDS.map((kind) => {
    const own = ticked.filter((job) => kind.states.includes(job.state));
    return (
      own.length > 0 && (
        <DialogButton key={kind.action} label={kind.one.replace(/^\w+/, `$& ${own.length} ticked`)} danger={kind.danger}>
          {(close) => <Confirmation kind={kind} filter={{ group, search }} ticked={own} close={close} />}
        </DialogButton>
      )
    );
  });
}

type ConfirmationProps = { kind: Kind; filter: Filter; job?: Job; ticked?: Job[]; close: () => void };

function Confirmation({ kind, filter, job, ticked, close }: ConfirmationProps) {
  const [found, setFound] = useState<Resource<Plan>>({});
  useEffect(() => {
    request<Plan>(apiUrl("jobs/plan", { ...filter, action: kind.action, job: ticked?.map(idOf) })).then(
      (data) => setFound({ data }),
      (error) => setFound({ error: asApiError(error) }),
    );
  }, []);
  async function apply(plan: Plan) {
    const { message, remarks } = await change<Outcome>("jobs/apply", plan);
    announce([message, ...remarks].map((text) => `${sentence(text)}.`).join(" "));
    close();
  }
  const about = job
    ? { group: filter.group, job: nameOf(job), key: job.key.text, task: job.task?.name, value: job.task?.args ?? job.value.text }
    : { ...filter, state: filter.state ?? kind.states.join(" or "), ticked: ticked?.map(nameOf).join(", ") };
  const conditions = Object.entries(about).filter(([, value]) => value !== undefined);
  const plan = found.data;
  if (!plan?.jobs)
    return (
      <div class="stack">
        {found.error ? (
          <Notice tone="bad" title={found.error.message} />
        ) : (
          <Load from={found}>
            {() => (
              <p>
                No job that {filter.search ? `contains “${filter.search}”` : "matches"} is {kind.states.join(" or ")}.
              </p>
            )}
          </Load>
        )}
        <button type="button" onClick={close}>
          Back
        </button>
      </div>
    );
  const jobs = counted(plan.jobs, "job");
  return (
    <Form submit={kind.one.replace(/^\w+/, `$& ${jobs}`)} danger={kind.danger} cancel={close} cancelLabel="Back" run={() => apply(plan)}>
      <p>
        <b>{jobs}</b> {kind.effect}
      </p>
      <pre>{conditions.map(([name, value]) => `${name}: ${value}`).join("\n")}</pre>
      <Hidden names={plan.hidden} />
    </Form>
  );
}

export function Hidden({ names }: { names: string[] }) {
  return names.length > 0 && <Notice tone="warn" title={`Left out, because you may not read them: ${names.join(", ")}`} />;
}

/** `hasHidden`: the group also reads topics that the user may not see. `isAllPaused`: its pause names no topics. */
type PauseProps = {
  verb: "Pause" | "Resume";
  group: string;
  topics: string[];
  jobs: number;
  allowed: boolean;
  hasHidden: boolean;
  isAllPaused?: boolean;
};

/** Even one topic is a choice, because the group may have others: brokers tell of hidden topics only while a member reads them. */
export function Pausing({ verb, group, topics, jobs, allowed, hasHidden, isAllPaused }: PauseProps) {
  const all = hasHidden ? "All topics, also those that you may not see" : "All topics";
  const options = { "": all, ...Object.fromEntries(topics.map((topic) => [topic, topic])) };
  return (
    <Action
      label={verb}
      title={`${verb} ${group}`}
      allowed={allowed}
      submit={verb}
      run={({ topic }) => change(`jobs/${verb.toLowerCase()}`, { group, topic: topic || null })}
    >
      <p>
        {hasHidden ? "The topics that you may see have" : "The group has"} <b>{counted(jobs, "unfinished job")}</b>.{" "}
        {verb === "Pause" ? "Workers finish the jobs that they hold, and get no more. Producers can still send." : "Workers get jobs again."}
      </p>
      <Select label="Topic" name="topic" options={options} initial={hasHidden ? topics[0] : ""} />
      {hasHidden && isAllPaused && (
        <Notice tone="warn" title="The whole group is paused">
          Resuming one topic also resumes those that you may not see.
        </Notice>
      )}
    </Action>
  );
}
