import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { type Body, call, change, withQuery } from "../api";
import { count, plural } from "../format";
import { Action, Input, Position, positionOf, type Values } from "../forms";
import { Table } from "../table";
import { PRODUCED } from "./produce";

/** Deletes the first records of a topic, after a preview. */
export function Trim({ name }: { name: string }): VNode {
  const [preview, setPreview] = useState<{ of: string } & Body<"Trim">>();
  const total = preview?.items.reduce((sum, { from, to }) => sum + to - from, 0) ?? 0;

  const submit = async (values: Values): Promise<boolean> => {
    const of = withQuery("topic/trim", { name, partition: values("partition"), before: positionOf(values) });
    if (preview?.of !== of) {
      const { items } = await call<Body<"Trim">>("GET", of);
      if (items.length === 0) throw new Error("there are no records before that position");
      setPreview({ of, items });
      return false;
    }

    if (values("name") !== name) throw new Error("that is not the name of this topic");
    const before = Object.fromEntries(preview.items.map(({ partition, to }) => [partition, to]));
    await change("POST", withQuery("topic/trim", { name }), { before });
    dispatchEvent(new Event(PRODUCED));
    return true;
  };
  const forget = (): void => setPreview(undefined);

  return (
    <Action
      label="Delete records"
      title="Delete records"
      submit={preview ? `Delete up to ${plural(total, "record")}` : "Preview"}
      isDangerous={!!preview}
      onSubmit={submit}
      onClose={forget}
    >
      <div class="row" onInput={forget}>
        <Input label="Partition" name="partition" type="number" min={0} placeholder="all" />
        <Position label="Before" value="time" choices={[["end", "The end"]]} />
      </div>
      {preview && (
        <>
          <Table
            label="Preview"
            items={preview.items}
            columns={[
              ["Partition", (cut) => cut.partition, "text", "partition"],
              ["Starts at", (cut) => count(cut.from), "number", "from"],
              ["Will start at", (cut) => count(cut.to), "number", "to"],
            ]}
          />
          <Input label="Type the topic's name" name="name" required />
        </>
      )}
    </Action>
  );
}
