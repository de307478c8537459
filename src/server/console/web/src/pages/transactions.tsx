import type { ComponentChildren, VNode } from "preact";
import type { Body } from "../api";
import { age, visible } from "../format";
import { Badge, Filter, Heading, List, Places } from "../parts";

type Row = Body<"Transactions">["items"][number];

function id({ id, topics: [place], offset }: Row): ComponentChildren {
  if (id !== null) return visible(id);
  return (
    <>
      No coordinator will end it, and it blocks read_committed consumers. To abort it:
      <br />
      <code>{`ottla txn abort --hanging=${place?.topic}:${place?.partitions[0]} --offset ${offset}`}</code>
    </>
  );
}

export function Transactions(): VNode {
  return (
    <>
      <Heading title="Transactions">
        <Filter label="Filter ids" />
      </Heading>
      <List<Row>
        path="transactions"
        label="List of transactions"
        empty="No producer has used a transactional id yet."
        columns={[
          ["Transactional id", id, "wide", "id"],
          [
            "State",
            (it) => <Badge kind={it.id === null ? "bad" : it.age_ms === null ? undefined : "good"}>{it.state}</Badge>,
            "text",
            "state",
          ],
          ["Producer", (it) => it.producer_id, "number", "producer_id"],
          ["Age", (it) => age(it.age_ms), "number", "age_ms"],
          ["Partitions", (it) => <Places places={it.topics} />],
        ]}
      />
    </>
  );
}
