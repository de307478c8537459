// Share groups as work queues.
import type { VNode } from "preact";
import { type Body, useLive, withQuery } from "../api";
import { age, count, few, NONE, quoted, shellWord, time, visible } from "../format";
import { Badge, Empty, Filter, Heading, List, Loaded, Paged, Tabs, Tiles, TopicLink, Warnings } from "../parts";
import { currentRoute, href } from "../route";
import { type Column, Table } from "../table";
import { Members } from "./groups";
import { Options } from "./options";

/** Each refresh reads the dead letters. */
const REFRESH_MS = 5000;

const COUNTS: Column<Pick<Body<"Queue">, "waiting" | "locked" | "delayed" | "dead" | "oldest_ms">>[] = [
  ["Waiting", ({ waiting }) => count(waiting), "number", "waiting"],
  ["Locked", ({ locked }) => count(locked), "number", "locked"],
  ["Delayed", ({ delayed }) => count(delayed), "number", "delayed"],
  ["Dead", ({ dead }) => (dead ? <Badge kind="warn">{count(dead)}</Badge> : count(dead)), "number", "dead"],
  ["Oldest", ({ oldest_ms }) => age(oldest_ms), "number", "oldest_ms"],
];

export function Queues(): VNode {
  return (
    <>
      <Heading title="Queues">
        <Filter label="Filter queues" />
      </Heading>
      <List<Body<"Queues">["items"][number]>
        path="queues"
        refreshMs={REFRESH_MS}
        label="List of queues"
        empty={
          <>
            No queues yet. A share group is one, as with <code>ottla consume jobs -g workers --share</code>
          </>
        }
        columns={[
          ["Name", ({ name }) => <a href={href("queue", { name })}>{visible(name)}</a>, "wide", "name"],
          ["Topics", ({ topics }) => few(topics), "text", "topics"],
          ["Members", ({ members }) => count(members), "number", "members"],
          ...COUNTS,
        ]}
      />
    </>
  );
}

function Letters({ name, queue }: { name: string; queue: Body<"Queue"> }): VNode {
  const { letters } = queue;
  if (letters === null) return <Empty>The dead letters are unknown.</Empty>;
  const { topic, newest, is_complete } = letters;
  if (topic === null)
    return (
      <Empty>
        This queue drops what it gives up. The option <code>errors.deadletterqueue.topic.name</code> keeps it.
      </Empty>
    );

  const record = (name: string, partition: number, offset: number): VNode => (
    <a
      href={href("topic", { name, record: `${partition}:${offset}` })}
    >{`${visible(name)}-${partition} at ${offset}`}</a>
  );
  // A cluster with ACLs refuses a redrive that does not name the topics that letters may go to.
  const targets = queue.topics.length > 0 ? queue.topics : ["TOPIC"];
  const redrive = ["ottla queue redrive", shellWord(name), ...targets.map((target) => `--to=${target}`)].join(" ");
  const all = href("topic", { name: topic, filter: `headers["__dlq.errors.group"] == ${quoted(name)}` });
  return (
    <>
      <div class="row toolbar">
        <p class="muted">
          The newest that are not sent back. To send them back: <code>{redrive}</code>
        </p>
        <a class="button" href={all}>
          Search all in {topic}
        </a>
      </div>
      {newest.length === 0 ? (
        <Empty>{is_complete ? "No dead letters." : "The dead letters could not all be read."}</Empty>
      ) : (
        <Table
          label="Dead letters"
          items={newest}
          columns={[
            ["Given up", (letter) => time(letter.timestamp_ms), "text", "timestamp_ms"],
            [
              "Record",
              (letter) => record(letter.origin_topic, letter.origin_partition, letter.origin_offset),
              "text",
              "origin_offset",
            ],
            ["Attempts", (letter) => count(letter.attempts), "number", "attempts"],
            ["Reason", (letter) => visible(letter.reason ?? NONE), "wide", "reason"],
            ["Letter", (letter) => record(topic, letter.partition, letter.offset), "text", "offset"],
          ]}
        />
      )}
    </>
  );
}

export function Queue({ name }: { name: string }): VNode {
  const { page, sort, tab = "partitions" } = currentRoute().query;
  const live = useLive<Body<"Queue">>(
    withQuery("queue", tab === "partitions" ? { name, page, sort } : { name }),
    REFRESH_MS,
  );

  const partitions = (queue: Body<"Queue">): VNode => (
    <Paged
      page={queue.partitions}
      label="Partitions of the queue"
      empty="No member has fetched yet."
      columns={[
        ["Topic", ({ topic }) => <TopicLink name={topic} />, "wide", "topic"],
        ["Partition", ({ partition }) => partition, "number", "partition"],
        ...COUNTS,
      ]}
    />
  );

  return (
    <>
      <Heading kind="Queue" title={name}>
        <a class="button" href={href("group", { name })}>
          Offsets of its group
        </a>
      </Heading>
      <Loaded live={live}>
        {(queue) => (
          <>
            <Warnings lines={queue.warnings} />
            <Tiles
              items={[
                ["Waiting", count(queue.waiting)],
                ["Locked", count(queue.locked)],
                ["Delayed", count(queue.delayed)],
                ["Dead", count(queue.dead)],
                ["Oldest", age(queue.oldest_ms)],
                ["Members", count(queue.members)],
              ]}
            />
            <Tabs
              name={name}
              tabs={[
                ["Partitions", partitions(queue)],
                ["Dead letters", <Letters name={name} queue={queue} />],
                ["Members", <Members name={name} />],
                ["Options", <Options path={withQuery("queue/options", { name })} />],
              ]}
            />
          </>
        )}
      </Loaded>
    </>
  );
}
