// Fields, forms and dialogs. Inputs keep their own state, so a refresh of the data does not disturb typing.
import type { ComponentChildren, JSX, TargetedSubmitEvent, VNode } from "preact";
import { useContext, useEffect, useId, useRef, useState } from "preact/hooks";
import { toProblem } from "./api";
import { Alert, ReadOnly } from "./parts";

/** The text of a field by its name; empty if there is none. */
export type Values = (name: string) => string;

export function valuesOf(form: HTMLFormElement): Values {
  const data = new FormData(form);
  return (name) => (data.get(name) as string | null) ?? "";
}

export function numberOrNull(text: string): number | null {
  return text.trim() ? Number(text) : null;
}

/** Reads lines of NAME=VALUE. */
export function pairs(text: string): [string, string][] {
  const lines = text.split("\n").filter((line) => line.trim());
  return lines.map((line) => {
    const at = line.indexOf("=");
    if (at < 1) throw new Error(`write “${line}” as NAME=VALUE`);
    return [line.slice(0, at).trim(), line.slice(at + 1).trim()];
  });
}

export function Field(props: { label: string; wide?: boolean; children: (id: string) => VNode }): VNode {
  const id = useId();
  return (
    <div class={props.wide ? "field wide" : "field"}>
      <label for={id}>{props.label}</label>
      {props.children(id)}
    </div>
  );
}

type Labelled<Attributes> = Attributes & { label: string; wide?: boolean };

export function Input({ label, wide, ...rest }: Labelled<JSX.IntrinsicElements["input"]>): VNode {
  return (
    <Field label={label} wide={wide}>
      {(id) => <input id={id} autocomplete="off" spellcheck={false} {...rest} />}
    </Field>
  );
}

export function Area({ label, ...rest }: Labelled<JSX.IntrinsicElements["textarea"]>): VNode {
  return <Field label={label}>{(id) => <textarea id={id} rows={3} spellcheck={false} {...rest} />}</Field>;
}

export function Select(props: { label: string; name: string; options: string[] }): VNode {
  return (
    <Field label={props.label}>
      {(id) => (
        <select id={id} name={props.name}>
          {props.options.map((it) => (
            <option key={it}>{it}</option>
          ))}
        </select>
      )}
    </Field>
  );
}

export function Check({ label, ...rest }: { label: string; name: string; defaultChecked?: boolean }): VNode {
  return (
    <label class="check">
      <input type="checkbox" {...rest} /> {label}
    </label>
  );
}

interface FormProps {
  submit: string;
  isDangerous?: boolean;
  onSubmit: (values: Values) => Promise<unknown>;
  onInput?: () => void;
  children?: ComponentChildren;
}

export function Form({
  submit,
  isDangerous,
  onSubmit,
  onInput,
  onCancel,
  children,
}: FormProps & { onCancel?: () => void }): VNode {
  const [isBusy, setBusy] = useState(false);
  const [problem, setProblem] = useState("");
  const run = async (form: HTMLFormElement): Promise<void> => {
    setBusy(true);
    setProblem("");
    try {
      await onSubmit(valuesOf(form));
    } catch (error) {
      setProblem(toProblem(error).message);
    }
    setBusy(false);
  };
  const handle = (event: TargetedSubmitEvent<HTMLFormElement>): void => {
    event.preventDefault();
    if (!isBusy) void run(event.currentTarget);
  };
  return (
    <form class="stack" onSubmit={handle} onInput={onInput}>
      {children}
      {problem && <Alert line={problem} />}
      <div class="row end">
        {onCancel && (
          <button type="button" onClick={onCancel}>
            Cancel
          </button>
        )}
        <button class={isDangerous ? "danger" : "primary"} aria-disabled={isBusy}>
          {submit}
        </button>
      </div>
    </form>
  );
}

export function Dialog(props: {
  title: string;
  wide?: boolean;
  onClose: () => void;
  children: (close: () => void) => ComponentChildren;
}): VNode {
  const [dialog, id] = [useRef<HTMLDialogElement>(null), useId()];
  useEffect(() => dialog.current?.showModal(), []);
  return (
    <dialog ref={dialog} class={props.wide ? "wide" : undefined} aria-labelledby={id} onClose={props.onClose}>
      <h2 id={id}>{props.title}</h2>
      {props.children(() => dialog.current?.close())}
    </dialog>
  );
}

/** A button that opens a form. The form stays open if `onSubmit` gives false. A read-only console has none. */
export function Action({
  label,
  title,
  onClose,
  ...form
}: FormProps & { label: string; title: string; onClose?: () => void }): VNode | null {
  // What the form acts on is fixed when it opens, because a refresh may give this row another item.
  const [opened, setOpened] = useState<{ title: string; form: FormProps }>();
  if (useContext(ReadOnly)) return null;
  const { onSubmit, ...shown } = opened && opened.title !== title ? opened.form : form;
  return (
    <>
      <button type="button" onClick={() => setOpened({ title, form })}>
        {label}
      </button>
      {opened && (
        <Dialog
          title={opened.title}
          onClose={() => {
            setOpened(undefined);
            onClose?.();
          }}
        >
          {(close) => (
            <Form
              {...shown}
              onCancel={close}
              onSubmit={async (values) => (await onSubmit(values)) === false || close()}
            />
          )}
        </Dialog>
      )}
    </>
  );
}

/** The text for the API of the fields that `Position` shows. */
export function positionOf(values: Values): string {
  const kind = values("position");
  return kind === "offset" ? values("offset") : kind === "time" ? `@${new Date(values("time")).getTime()}` : kind;
}

export function Position(props: { label: string; value: string; choices: [string, string][] }): VNode {
  const kindOf = (text: string): string => (/^-?\d/.test(text) ? "offset" : text.startsWith("@") ? "time" : text);
  const [kind, setKind] = useState(kindOf(props.value));
  const ms = Number(props.value.slice(1));
  const local = new Date(ms - new Date(ms).getTimezoneOffset() * 60_000);
  const at = props.value.startsWith("@") && !isNaN(local.getTime()) ? local.toISOString().slice(0, 19) : "";
  return (
    <>
      <Field label={props.label}>
        {(id) => (
          <select id={id} name="position" value={kind} onInput={(event) => setKind(event.currentTarget.value)}>
            {[...props.choices, ["offset", "An offset"], ["time", "A time"]].map(([value, title]) => (
              <option key={value} value={value}>
                {title}
              </option>
            ))}
          </select>
        )}
      </Field>
      {kind === "offset" && <Input label="Offset" name="offset" type="number" defaultValue={props.value} required />}
      {kind === "time" && (
        <Input label="Local time" name="time" type="datetime-local" step={1} defaultValue={at} required />
      )}
    </>
  );
}
