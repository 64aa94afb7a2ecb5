import { apiUrl, change, useApi } from "../api";
import { bytes } from "../format";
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

export function RecordDetails({ key_view, value_view, ...place }: Place & Views) {
  const found = useApi<FullRecord & { may_resend: boolean; viewed?: Row }>("record", { ...place, key_view, value_view }, 0);
  return (
    <Load from={found}>
      {(record) => (
        <div class="columns">
          <div class="stack">
            <small class="muted on-phone">
              Partition {place.partition}, offset {place.offset}
            </small>
            {record.reason && (
              <div class="field">
                <b>Why it was given up</b>
                <pre>{record.reason}</pre>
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
              <Action
                label="Resend"
                allowed={record.may_resend}
                submit="Resend"
                run={() => change<Written>("record/resend", place).then(writtenText)}
              >
                <p>
                  This writes a copy of the {record.origin && "original "}record to <b>{record.origin?.topic ?? place.topic}</b>. All groups that read
                  this topic receive it.
                </p>
              </Action>
              {record.origin && (
                <a class="button" href={linkTo(record.origin)}>
                  Show the original
                </a>
              )}
              {isEditable(record) && <Produce topic={record.origin?.topic ?? place.topic} allowed={record.may_resend} from={record} />}
            </div>
          </div>
        </div>
      )}
    </Load>
  );
}

function linkTo({ topic, partition, offset }: Place): string {
  return withQuery(link("topics", topic), { start: "offset", at: offset, partition, open: `${partition}-${offset}` });
}

/** A dead letter may consist only of headers that point to the original. */
function isEditable({ key, value, headers_json, origin }: FullRecord): boolean {
  return !key.cut && !value.cut && headers_json !== null && !(origin && value.format === "null");
}
