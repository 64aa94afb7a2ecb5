import { apiUrl, change, useApi } from "../api";
import { bytes } from "../format";
import { JobActions } from "../jobs/actions";
import { GroupStates, StateBadge } from "../jobs/facts";
import { queueLink } from "../jobs/links";
import { link, withQuery } from "../router";
import { Code } from "../ui/code";
import { Action } from "../ui/forms";
import { Badge } from "../ui/layout";
import { Load, Notice } from "../ui/states";
import { Produce, type Written, writtenText } from "./produce";
import type { Data, FullRecord, Place, Row, Views } from "./search";
import { TaskDetails } from "./task";

function Part({ title, data, download }: { title: string; data: Data; download: string }) {
  return (
    <div class="field">
      <div class="row">
        <b>{title}</b>
        <Badge>
          {data.format} {data.schema_id}
        </Badge>
        {data.size_bytes > 0 && (
          <a href={download} download>
            Download {bytes(data.size_bytes)}
          </a>
        )}
        {data.cut && <span class="muted">Only the beginning is shown.</span>}
      </div>
      {data.problem && (
        <Notice tone="warn" title="Not decoded">
          {data.problem}
        </Notice>
      )}
      {data.format !== "null" && <Code text={data.text} />}
    </div>
  );
}

type Details = FullRecord & { may_resend: boolean; letter_state: string | null; viewed?: Row };

/** With `group`, the record is shown as a job of that group. */
export function RecordDetails({ key_view, value_view, group, ...place }: Place & Views & { group?: string }) {
  const found = useApi<Details>("record", { ...place, key_view, value_view }, 0);
  return (
    <Load from={found}>
      {(record) => (
        <div class="columns">
          <div class="stack">
            <small class="muted on-phone">
              Partition {place.partition}, offset {place.offset}
            </small>
            {record.origin && (
              <p>
                Dead letter of <a href={queueLink(record.origin.group, "dead")}>{record.origin.group}</a>{" "}
                {record.letter_state && <StateBadge state={record.letter_state} />}
              </p>
            )}
            {group && !record.origin && <GroupStates {...place} group={group} />}
            {record.reason && (
              <div class="field">
                <b>Why it was given up</b>
                <pre class="traceback">{record.reason}</pre>
              </div>
            )}
            {record.task && <TaskDetails {...record.task} />}
            <Part title="Value" data={(record.viewed ?? record).value} download={apiUrl("record/value", place)} />
          </div>
          <div class="stack">
            <Part title="Key" data={(record.viewed ?? record).key} download={apiUrl("record/key", place)} />
            {record.headers.length > 0 && (
              <div class="field">
                <b>Headers{record.headers_json === null && " (shortened)"}</b>
                <pre>
                  {record.headers.map(({ name, value }) => (
                    <div>
                      <span class="name">{name}</span>: {value.text} {value.format !== "text" && <Badge>{value.format}</Badge>}
                    </div>
                  ))}
                </pre>
              </div>
            )}
            <div class="row">
              <Buttons place={place} record={record} isJob={Boolean(group)} />
            </div>
            {!group && <GroupStates {...place} />}
          </div>
        </div>
      )}
    </Load>
  );
}

/** A job has its actions in its row. A plain copy of it would run in all groups. */
function Buttons({ place, record, isJob }: { place: Place; record: Details; isJob: boolean }) {
  const { origin, letter_state, may_resend } = record;
  if (isJob && !origin)
    return (
      <a class="button" href={linkTo(place)}>
        Show in its topic
      </a>
    );
  const topic = origin?.topic ?? place.topic;
  const isOpen = letter_state === "open";
  const onlyFor = origin?.group ?? record.headers.find(({ name }) => name === "__dlq.errors.resent.for")?.value.text;
  const audience = onlyFor ? `It is marked for the group ${onlyFor}, and runs in no other queue.` : "All groups that read this topic receive it.";
  return (
    <>
      {origin && isOpen && !isJob && <JobActions filter={{ group: origin.group, ...place }} states={["dead"]} />}
      <Action
        label="Resend"
        allowed={may_resend && !letter_state}
        submit="Resend"
        run={() => change<Written>("record/resend", place).then(writtenText)}
      >
        <p>
          This writes a copy of the {origin && "original "}record to <b>{topic}</b>. {audience}
        </p>
      </Action>
      {isEditable(record) && (
        <Produce
          topic={topic}
          allowed={may_resend && (isOpen || !letter_state)}
          from={record}
          letter={isOpen ? place : undefined}
          audience={audience}
        />
      )}
      {origin && (
        <a class="button" href={linkTo(origin)}>
          Show the original
        </a>
      )}
    </>
  );
}

function linkTo({ topic, partition, offset }: Place): string {
  return withQuery(link("topics", topic), { start: "offset", at: offset, partition, open: `${partition}-${offset}` });
}

/** A dead letter may consist only of headers that point to the original. */
function isEditable({ key, value, headers_json, origin }: FullRecord): boolean {
  return !key.cut && !value.cut && headers_json !== null && !(origin && value.format === "null");
}
