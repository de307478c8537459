import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { type Body, change, type Schemas } from "../api";
import { literal, visible } from "../format";
import { Action, Area, Check, Input, numberOrNull, pairs, type Values } from "../forms";

type Field = Schemas["Field"];

/** Makes a view of the newest records read again. */
export const PRODUCED = "produced";

function exact(field: Field): Schemas["Content"] {
  return field && (field.text ?? { base64: field.base64 ?? "" });
}

/** Whether an input gives it back as it was. */
function isEditable(field: Field, lines: "one" | "many"): boolean {
  const text = field === null ? "" : field.text;
  return text !== undefined && visible(text) === text && (lines === "many" || !text.includes("\n"));
}

function draft(field: Field, lines: "one" | "many"): { defaultValue: string; readOnly: boolean } {
  const readOnly = !isEditable(field, lines);
  return { defaultValue: readOnly ? literal(field) : (field?.text ?? ""), readOnly };
}

/** What is not edited of `original` is sent byte for byte. */
export function Produce({ topic, original }: { topic: string; original?: Schemas["Record"] }): VNode {
  const [written, setWritten] = useState("");
  const key = draft(original?.key ?? null, "one");
  const value = draft(original?.value ?? null, "many");
  const headers = original?.headers.map((header) => [header.name, header.value]) ?? [];
  const lines = headers.map((pair) => pair.map((part) => draft(part, "one").defaultValue).join("="));

  const send = async (values: Values): Promise<void> => {
    const newKey = values("key") === key.defaultValue ? exact(original?.key ?? null) : values("key") || null;
    const newValue = value.readOnly ? exact(original?.value ?? null) : values("value");
    const readLine = (line: string): Schemas["Content"][][] => {
      const kept = headers[lines.indexOf(line)];
      return kept ? [kept.map(exact)] : pairs(line);
    };

    const { partition, offset } = await change<Body<"Produced">>("POST", "records", {
      topic,
      partition: numberOrNull(values("partition")),
      key: newKey,
      value: values("tombstone") ? null : newValue,
      key_schema: values("key_schema") || null,
      value_schema: values("value_schema") || null,
      message: values("message") || null,
      headers: values("headers").split("\n").flatMap(readLine),
    });
    setWritten(`Written to partition ${partition} at offset ${offset}`);
    dispatchEvent(new Event(PRODUCED));
  };

  return (
    <>
      <span class="muted" role="status">
        {written}
      </span>
      <Action label={original ? "Produce again" : "Produce"} title="Produce a record" submit="Send" onSubmit={send}>
        <div class="row">
          <Input label="Key" name="key" placeholder="none" wide {...key} />
          <Input
            label="Partition"
            name="partition"
            type="number"
            min={0}
            placeholder="by the key"
            defaultValue={original?.partition.toString()}
          />
        </div>
        <Area label="Value" name="value" rows={6} {...value} />
        {(key.readOnly || value.readOnly) && <p class="muted">What is no plain text is sent unchanged.</p>}
        <Check label="Send null, a tombstone" name="tombstone" defaultChecked={original?.value === null} />
        {!original && (
          <div class="row">
            <Input label="Encode JSON by the subject" name="value_schema" placeholder={`such as ${topic}-value`} wide />
            <Input label="Protobuf message" name="message" placeholder="the first" />
            <Input label="Subject of keys" name="key_schema" placeholder="none" />
          </div>
        )}
        <Area
          label="Headers, one a line"
          name="headers"
          rows={2}
          placeholder="source=console"
          defaultValue={lines.join("\n")}
        />
      </Action>
    </>
  );
}
