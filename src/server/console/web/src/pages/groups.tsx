import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { type Body, call, change, type Schemas, useLive, useRights, withQuery } from "../api";
import { age, count, few, NONE, plural, visible } from "../format";
import { Action, Input, numberOrNull, Position, positionOf, Select, type Values } from "../forms";
import { Badge, Filter, Heading, List, Loaded, Paged, Places, Tabs, Tiles, TopicLink } from "../parts";
import { currentRoute, href } from "../route";
import { type Column, Table } from "../table";

const ALL_TOPICS = "All its topics";

function State({ state }: { state: string }): VNode {
  return <Badge kind={state === "Stable" ? "good" : state === "Empty" ? undefined : "warn"}>{state}</Badge>;
}

export function GroupLink({ name }: { name: string }): VNode {
  return <a href={href("group", { name })}>{visible(name) || "(no name)"}</a>;
}

export const GROUP_COLUMNS: Column<Schemas["GroupRow"]>[] = [
  ["Name", ({ name }) => <GroupLink name={name} />, "wide", "name"],
  ["State", ({ state }) => <State state={state} />, "text", "state"],
  ["Protocol", ({ kind }) => kind, "text", "kind"],
  ["Topics", ({ topics }) => few(topics), "text", "topics"],
  ["Members", ({ members }) => count(members), "number", "members"],
  ["Lag", ({ lag }) => count(lag), "number", "lag"],
];

export function Groups(): VNode {
  return (
    <>
      <Heading title="Groups">
        <Filter label="Filter groups" />
      </Heading>
      <List
        path="groups"
        label="List of groups"
        empty={
          <>
            No groups yet. One appears when a consumer joins it, as with <code>ottla consume greetings -g demo</code>
          </>
        }
        columns={GROUP_COLUMNS}
      />
    </>
  );
}

function Reset({ group, topics }: { group: string; topics: string[] }): VNode {
  const [preview, setPreview] = useState<{ of: string; page: Body<"Reset"> }>();
  const submit = async (values: Values): Promise<boolean> => {
    const reset = {
      group,
      topic: values("topic") === ALL_TOPICS ? null : values("topic"),
      partition: numberOrNull(values("partition")),
      to: positionOf(values),
    };
    if (preview?.of !== JSON.stringify(reset)) {
      setPreview({ of: JSON.stringify(reset), page: await call("POST", "group/preview", reset) });
      return false;
    }
    await change("POST", "group/reset", reset);
    return true;
  };
  return (
    <Action
      label="Reset offsets"
      title="Reset offsets"
      submit={preview ? `Reset ${plural(preview.page.total, "partition")}` : "Preview"}
      isDangerous={!!preview}
      onSubmit={submit}
      onInput={() => setPreview(undefined)}
      onClose={() => setPreview(undefined)}
    >
      <div class="row">
        <Select label="Topic" name="topic" options={topics.length === 1 ? topics : [ALL_TOPICS, ...topics]} />
        <Input label="Partition" name="partition" type="number" min={0} placeholder="all" />
        <Position
          label="To"
          value="start"
          choices={[
            ["start", "The start"],
            ["end", "The end"],
          ]}
        />
      </div>
      {preview && (
        <Table
          label="Preview"
          items={preview.page.items}
          columns={[
            ["Topic", (it) => it.topic, "wide", "topic"],
            ["Partition", (it) => it.partition, "number", "partition"],
            ["Now", (it) => count(it.from), "number", "from"],
            ["After", (it) => count(it.to), "number", "to"],
            ["Lag after", (it) => count(it.lag), "number", "lag"],
          ]}
        />
      )}
    </Action>
  );
}

function Offsets({ page }: { page: Body<"Group">["partitions"] }): VNode {
  return (
    <Paged
      page={page}
      label="Offsets of the group"
      empty="The group has no offsets and no assigned partitions."
      columns={[
        ["Topic", (it) => <TopicLink name={it.topic} />, "wide", "topic"],
        ["Partition", (it) => it.partition, "number", "partition"],
        ["Committed", (it) => count(it.committed), "number", "committed"],
        ["End", (it) => count(it.end), "number", "end"],
        ["Lag", (it) => count(it.lag), "number", "lag"],
        ["Behind by", (it) => age(it.lag_ms), "number", "lag_ms"],
        ["Client", (it) => visible(it.client_id ?? NONE), "text", "client_id"],
      ]}
    />
  );
}

function Tasks({ tasks }: Pick<Body<"Members">["items"][number], "tasks">): VNode {
  return (
    <>
      {tasks.map(({ role, subtopology, partitions }) => (
        <div class="wrap" key={role + subtopology}>
          <Badge kind={role === "active" ? "good" : undefined}>{role}</Badge>{" "}
          {partitions.map((partition) => `${visible(subtopology)}_${partition}`).join(", ")}
        </div>
      ))}
    </>
  );
}

export function Members({ name }: { name: string }): VNode {
  return (
    <List<Body<"Members">["items"][number]>
      path="group/members"
      name={name}
      label="List of members"
      empty="No consumer is in the group at the moment."
      columns={[
        ["Member", (it) => visible(it.instance_id ?? it.id), "wide code", "id"],
        ["Client", (it) => visible(it.client_id), "text", "client_id"],
        ["Host", (it) => it.host, "text", "host"],
        ["Assignment", (it) => [<Places places={it.assignment} />, <Tasks tasks={it.tasks} />]],
      ]}
    />
  );
}

export function Group({ name }: { name: string }): VNode {
  const { page, sort, tab } = currentRoute().query;
  const live = useLive<Body<"Group">>(withQuery("group", tab === "members" ? { name } : { name, page, sort }));
  const may = useRights(name);
  const remove = async (): Promise<void> => {
    await change("DELETE", withQuery("group", { name }));
    location.hash = href("groups");
  };
  return (
    <>
      <Heading kind="Group" title={name}>
        {live.data?.kind === "share" && (
          <a class="button" href={href("queue", { name })}>
            Show as a queue
          </a>
        )}
        {may.reset_group && <Reset group={name} topics={live.data?.topics ?? []} />}
        {may.delete_group && (
          <Action
            label="Delete"
            title={`Delete ${visible(name)}?`}
            submit="Delete the group"
            isDangerous
            onSubmit={remove}
          >
            <p>Its committed offsets are lost.</p>
          </Action>
        )}
      </Heading>
      <Loaded live={live}>
        {(it) => (
          <>
            <Tiles
              items={[
                ["State", it.state],
                ["Lag in records", count(it.lag)],
                ["Members", count(it.members)],
                ["Protocol", it.kind],
                ["Coordinator", `Broker ${it.coordinator}`],
              ]}
            />
            <Tabs
              name={name}
              tabs={[
                ["Offsets", <Offsets page={it.partitions} />],
                ["Members", <Members name={name} />],
              ]}
            />
          </>
        )}
      </Loaded>
    </>
  );
}
