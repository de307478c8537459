import type { VNode } from "preact";
import { useMemo, useRef } from "preact/hooks";
import { type Body, change, useLive, useRights, withQuery } from "../api";
import { age, count, NONE, size } from "../format";
import { Action, Area, Input, numberOrNull, pairs, type Values } from "../forms";
import { Badge, Filter, Heading, List, Tabs, TopicLink } from "../parts";
import { href } from "../route";
import { ClientList } from "./clients";
import { GROUP_COLUMNS } from "./groups";
import { Options } from "./options";
import { Produce } from "./produce";
import { Records } from "./records";
import { Trim } from "./trim";

type Row = Body<"Topics">["items"][number];

/** The rate is that of so many refreshes. */
const RATE_SAMPLES = 6;

function health({ offline, under_replicated }: Row): VNode {
  if (offline) return <Badge kind="bad">{count(offline)} without a leader</Badge>;
  return under_replicated ? (
    <Badge kind="warn">{count(under_replicated)} under-replicated</Badge>
  ) : (
    <Badge kind="good">In sync</Badge>
  );
}

async function create(values: Values): Promise<void> {
  const name = values("name").trim();
  await change("POST", "topics", {
    name,
    partitions: numberOrNull(values("partitions")),
    replication_factor: numberOrNull(values("replicas")),
    options: Object.fromEntries(pairs(values("options"))),
  });
  location.hash = href("topic", { name });
}

export function Topics(): VNode {
  return (
    <>
      <Heading title="Topics">
        <Filter label="Filter topics" />
        <Action label="New topic" title="New topic" submit="Create" onSubmit={create}>
          <Input label="Name" name="name" required />
          <div class="row">
            <Input label="Partitions" name="partitions" type="number" min={1} placeholder="default" />
            <Input label="Replication factor" name="replicas" type="number" min={1} placeholder="default" />
          </div>
          <Area label="Options, one a line" name="options" placeholder={"retention.ms=7d\ncleanup.policy=compact"} />
        </Action>
      </Heading>
      <List<Row>
        path="topics"
        label="List of topics"
        empty={
          <>
            No topics yet. Create one here, or run <code>echo hello | ottla produce greetings</code>
          </>
        }
        columns={[
          [
            "Name",
            (it) => [<TopicLink name={it.name} />, " ", it.is_internal && <Badge>Internal</Badge>],
            "wide",
            "name",
          ],
          ["Partitions", (it) => count(it.partitions), "number", "partitions"],
          ["Replicas", (it) => it.replication_factor, "number", "replication_factor"],
          ["Records", ({ records }) => count(records), "number", "records"],
          ["Size", (it) => size(it.size_bytes), "number", "size_bytes"],
          ["State", health, "text", "under_replicated"],
        ]}
      />
    </>
  );
}

function Partitions({ name }: { name: string }): VNode {
  return (
    <List<Body<"Partitions">["items"][number]>
      path="topic"
      name={name}
      label="List of partitions"
      empty="No partitions."
      columns={[
        [
          "Partition",
          (it) => <a href={href("topic", { name, partition: it.partition })}>{it.partition}</a>,
          "text",
          "partition",
        ],
        ["Leader", (it) => it.leader ?? <Badge kind="bad">None</Badge>, "text", "leader"],
        ["Replicas", (it) => it.replicas.join(", "), "text", "replicas"],
        [
          "ISR",
          (it) => (
            <Badge kind={it.is_under_replicated || it.leader === null ? "warn" : "good"}>
              {it.isr.join(", ") || "None"}
            </Badge>
          ),
          "text",
          "isr",
        ],
        ["Start offset", (it) => count(it.start), "number", "start"],
        ["End offset", (it) => count(it.end), "number", "end"],
        ["Size", (it) => size(it.size_bytes), "number", "size_bytes"],
      ]}
    />
  );
}

/** Records a second, since a few refreshes. */
function useRate(row?: Row): number | null {
  const samples = useRef<{ ms: number; written: number }[]>([]);
  return useMemo(() => {
    if (row?.written == null) return null;
    const last = { ms: performance.now(), written: row.written };
    const [first] = samples.current;
    samples.current = [...samples.current, last].slice(-RATE_SAMPLES);
    return first ? Math.max(0, (1000 * (last.written - first.written)) / (last.ms - first.ms)) : null;
  }, [row]);
}

function retention({ options }: Body<"Options">): string {
  const value = (name: string): string => options.find((option) => option.name === name)?.value ?? "";
  const policy = value("cleanup.policy");
  const ms = Number(value("retention.ms"));
  const bytes = Number(value("retention.bytes"));

  const limits = policy.includes("delete") ? [ms >= 0 && age(ms), bytes >= 0 && `${size(bytes)} a partition`] : [];
  return [policy.includes("compact") && "compacted", ...limits].filter(Boolean).join(", ") || "unlimited";
}

function Facts({ name }: { name: string }): VNode | null {
  const row = useLive<Row>(withQuery("topic/summary", { name })).data;
  const options = useLive<Body<"Options">>(withQuery("topic/options", { name })).data;
  const rate = useRate(row);
  if (!row) return null;

  const source = options?.options.find((option) => option.name === "mirror.source")?.value;
  const facts = {
    "Records by offset": count(row.records),
    "On disk": size(row.size_bytes),
    Rate: rate === null ? NONE : `${count(Number(rate.toFixed(rate < 10 ? 1 : 0)))}/s`,
    Retention: options ? retention(options) : NONE,
    ...(source && { "Mirror of cluster": [source.replace(/\/[^/]*$/, " "), <Badge kind="warn">Read-only</Badge>] }),
  };
  return (
    <dl class="facts">
      {Object.entries(facts).map(([title, value]) => (
        <div key={title}>
          <dt>{title}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

export function Topic({ name }: { name: string }): VNode {
  const path = withQuery("topic", { name });
  const may = useRights(name);
  const remove = async (values: Values): Promise<void> => {
    if (values("name") !== name) throw new Error("that is not the name of this topic");
    await change("DELETE", path);
    location.hash = href("topics");
  };
  return (
    <>
      <Heading kind="Topic" title={name}>
        {may.produce && <Produce topic={name} />}
        {may.add_partitions && (
          <Action
            label="Add partitions"
            title="Add partitions"
            submit="Add"
            onSubmit={(it) => change("PATCH", path, { partitions: Number(it("count")) })}
          >
            <p>A key may map to another partition from then on. The number can never be lowered.</p>
            <Input label="New number of partitions" name="count" type="number" min={2} required />
          </Action>
        )}
        {may.delete_records && <Trim name={name} />}
        {may.delete_topic && (
          <Action label="Delete" title={`Delete ${name}?`} submit="Delete the topic" isDangerous onSubmit={remove}>
            <p>All its records are lost.</p>
            <Input label="Type its name" name="name" required />
          </Action>
        )}
      </Heading>
      <Tabs
        name={name}
        tabs={[
          ["Records", <Records topic={name} />],
          ["Partitions", <Partitions name={name} />],
          [
            "Consumers",
            <List
              path="topic/groups"
              name={name}
              label="Groups of the topic"
              empty="No group reads this topic."
              columns={GROUP_COLUMNS}
            />,
          ],
          ["Clients", <ClientList topic={name} />],
          ["Options", <Options path={withQuery("topic/options", { name })} topic={name} />],
        ]}
      >
        <Facts name={name} />
      </Tabs>
    </>
  );
}
