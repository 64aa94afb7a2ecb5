// Forms, and the dialog through which every change goes.
import type { ComponentChildren as Children, ComponentProps } from "preact";
import { useId, useLayoutEffect, useRef, useState } from "preact/hooks";
import { type ApiError, asApiError } from "../api";
import { useSession } from "../session";
import { Failure } from "./states";

export type Values = Record<string, string>;
export const valuesOf = (form: HTMLFormElement) => Object.fromEntries(new FormData(form)) as Values;

type Labelled = { label: string; hint?: string };

function Field({ label, hint, children }: Labelled & { children: (id: string) => Children }) {
  const id = useId();
  return (
    <div class="field">
      <label for={id}>{label}</label>
      {children(id)}
      {hint && <small class="muted">{hint}</small>}
    </div>
  );
}

export function Input({ label, hint, ...rest }: Labelled & ComponentProps<"input">) {
  return (
    <Field label={label} hint={hint}>
      {(id) => <input id={id} autocomplete="off" spellcheck={false} {...rest} />}
    </Field>
  );
}

export function TextArea({ label, hint, ...rest }: Labelled & ComponentProps<"textarea">) {
  return (
    <Field label={label} hint={hint}>
      {(id) => <textarea id={id} spellcheck={false} {...rest} />}
    </Field>
  );
}

type SelectProps = Labelled & { name?: string; options: string[] | Record<string, string>; initial?: string; onChoose?: (value: string) => void };

/** `options`: values, or titles by value. */
export function Select({ label, hint, name, options, initial, onChoose }: SelectProps) {
  const pairs = Array.isArray(options) ? options.map((value) => [value, value]) : Object.entries(options);
  const [chosen, setChosen] = useState(initial ?? pairs[0]?.[0]);
  function choose(value: string) {
    setChosen(value);
    onChoose?.(value);
  }
  return (
    <Field label={label} hint={hint}>
      {(id) => (
        <select id={id} name={name} value={chosen} onChange={(event) => choose(event.currentTarget.value)}>
          {pairs.map(([value, title]) => (
            <option key={value} value={value}>
              {title}
            </option>
          ))}
        </select>
      )}
    </Field>
  );
}

type FormProps = {
  submit: string;
  danger?: boolean;
  run: (values: Values) => Promise<unknown>;
  cancel?: () => void;
  cancelLabel?: string;
  children: Children;
};

export function Form({ submit, danger, run, cancel, cancelLabel = "Cancel", children }: FormProps) {
  const [state, setState] = useState<{ busy?: boolean; error?: ApiError }>({});
  async function send(event: Event) {
    event.preventDefault();
    if (state.busy) return;
    setState({ busy: true });
    try {
      await run(valuesOf(event.target as HTMLFormElement));
      setState({});
    } catch (error) {
      setState({ error: asApiError(error) });
    }
  }
  return (
    <form class="stack" onSubmit={send}>
      {children}
      {state.error && <Failure error={state.error} />}
      <div class="row end">
        {cancel && (
          <button type="button" onClick={cancel}>
            {cancelLabel}
          </button>
        )}
        <button type="submit" class={danger ? "primary danger" : "primary"} aria-busy={state.busy}>
          {submit}
        </button>
      </div>
    </form>
  );
}

type Opener = { label: string; title?: string; allowed?: boolean; onlyReads?: boolean; look?: "primary" | "small"; danger?: boolean };

/** A button that opens a dialog. It is hidden unless `allowed`, and in read-only mode unless it `onlyReads`. */
export function DialogButton({
  label,
  title = label,
  allowed = true,
  onlyReads,
  look,
  danger,
  children,
}: Opener & { children: (close: () => void) => Children }) {
  const [open, setOpen] = useState(false);
  const dialog = useRef<HTMLDialogElement>(null);
  const readOnly = useSession().read_only;
  useLayoutEffect(() => {
    if (open) dialog.current?.showModal();
  }, [open]);
  if (!allowed || (readOnly && !onlyReads)) return null;
  return (
    <>
      <button type="button" class={`${look ?? ""} ${danger ? "danger" : ""}`} onClick={() => setOpen(true)}>
        {label}
      </button>
      {open && (
        <dialog ref={dialog} aria-label={title} onClose={() => setOpen(false)}>
          <h2>{title}</h2>
          {children(() => dialog.current?.close())}
        </dialog>
      )}
    </>
  );
}

/** A dialog with one form. If `run` returns a text, that is shown briefly. */
export function Action({ submit, run, children, ...opener }: Opener & Omit<FormProps, "cancel">) {
  return (
    <DialogButton {...opener}>
      {(close) => (
        <Form submit={submit} danger={opener.danger} cancel={close} run={(values) => run(values).then(announce).then(close)}>
          {children}
        </Form>
      )}
    </DialogButton>
  );
}

export function announce(result: unknown) {
  if (typeof result !== "string") return;
  const toast = Object.assign(document.createElement("output"), { className: "toast", textContent: result });
  document.querySelector(".toast")?.remove();
  document.body.append(toast);
  setTimeout(() => toast.remove(), Math.max(5000, 100 * result.length));
}
