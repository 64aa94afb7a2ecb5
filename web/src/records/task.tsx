// The tasks among the records of a queue.
import { setQuery } from "../router";
import type { Task } from "./search";

/** As in a call, but with the keywords as a dict: Celery sends both as text. */
export function argumentsOf({ args, kwargs }: Task): string {
  return kwargs === "{}" ? args : `${args} ${kwargs}`.trim();
}

/** A click shows only the tasks of this name. Taskiq has it in the value, and the others in a header. */
export function TaskName({ name, value }: { name: string; value: string }) {
  const field = value.startsWith('{"task_id"') ? "$.task_name" : "task";
  const quoted = name.includes('"') ? `'${name}'` : `"${name}"`;
  const filter = `${field}=${/^[\w.-]+$/.test(name) ? name : quoted}`;
  return (
    <button type="button" class="link" title={`Show only ${name}`} onClick={() => setQuery({ filter, open: "" })}>
      {name}
    </button>
  );
}

export function TaskDetails({ name, id, args, kwargs, retries, eta }: Task) {
  const fields = Object.entries({ name, id, args, kwargs, retries, eta }).filter(([, value]) => value);
  return (
    <div class="field">
      <b>Task</b>
      <pre>
        {fields.map(([field, value]) => (
          <div key={field}>
            <span class="name">{field}</span>: {value}
          </div>
        ))}
      </pre>
    </div>
  );
}
