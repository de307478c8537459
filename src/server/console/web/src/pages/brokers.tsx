import type { VNode } from "preact";
import { type Body, useLive, withQuery } from "../api";
import { count, NONE, size, visible } from "../format";
import { Badge, Empty, Heading, List, Loaded, TopicLink, Warnings } from "../parts";
import { href } from "../route";
import { Table } from "../table";
import { Options } from "./options";

type Disk = Body<"Brokers">["brokers"][number]["disks"][number];

const FREE_SHARE_MIN = 0.15;

function up({ is_up }: { is_up: boolean }): VNode {
  return <Badge kind={is_up ? "good" : "bad"}>{is_up ? "Up" : "Down"}</Badge>;
}

export function DiskUse({ path, total_bytes: total, free_bytes: free }: Disk): VNode {
  if (total === null || free === null) return <Badge kind="bad">Offline</Badge>;
  return (
    <>
      <progress
        class={free < total * FREE_SHARE_MIN ? "low" : undefined}
        aria-label={`Use of ${path}`}
        value={total - free}
        max={total}
      />{" "}
      {size(free)} free
    </>
  );
}

function disk(found: Disk): VNode {
  return (
    <div key={found.path}>
      <DiskUse {...found} />
      <div class="muted">{visible(found.path)}</div>
    </div>
  );
}

export function Broker({ name }: { name: string }): VNode {
  return (
    <>
      <Heading kind="Options of broker" title={name} />
      <Options path={withQuery("broker/options", { id: name })} />
    </>
  );
}

export function Brokers(): VNode {
  return (
    <>
      <Heading title="Brokers" />
      <Loaded live={useLive<Body<"Brokers">>("brokers")}>
        {({ brokers, quorum, warnings }) => (
          <>
            <Warnings lines={warnings} />
            <Table
              label="List of brokers"
              items={brokers}
              columns={[
                ["Broker", (it) => it.id, "text", "id"],
                ["State", up, "text", "is_up"],
                ["Address", (it) => visible(it.address), "code", "address"],
                ["Rack", (it) => visible(it.rack ?? NONE), "text", "rack"],
                ["Leaders", (it) => count(it.leaders), "number", "leaders"],
                ["Replicas", (it) => count(it.replicas), "number", "replicas"],
                ["Disks", (it) => (it.disks.length ? it.disks.map(disk) : NONE), "wide"],
                [
                  "Options",
                  ({ id }) => (
                    <a href={href("broker", { name: id })} aria-label={`Show the options of broker ${id}`}>
                      Show
                    </a>
                  ),
                ],
              ]}
            />
            <h2>
              Quorum{" "}
              {quorum && <small>{`epoch ${quorum.epoch}, high watermark ${count(quorum.high_watermark)}`}</small>}
            </h2>
            {quorum ? (
              <Table
                label="Replicas of the metadata log"
                items={quorum.replicas}
                columns={[
                  ["Node", (it) => it.id, "text", "id"],
                  ["State", up, "text", "is_up"],
                  ["Role", (it) => it.role, "text", "role"],
                  ["Lag in records", (it) => count(it.lag), "number", "lag"],
                ]}
              />
            ) : (
              <Empty>The quorum has no leader, or you lack Describe on the cluster.</Empty>
            )}
          </>
        )}
      </Loaded>
      <h2>Reassignments</h2>
      <List<Body<"Reassignments">["items"][number]>
        path="reassignments"
        label="List of reassignments"
        empty={
          <>
            No replica is moving. <code>ottla cluster balance</code> evens the brokers out.
          </>
        }
        columns={[
          ["Topic", (it) => <TopicLink name={it.topic} />, "wide", "topic"],
          ["Partition", (it) => it.partition, "number", "partition"],
          ["To brokers", (it) => it.adding.join(", ") || NONE, "text", "adding"],
          ["From brokers", (it) => it.removing.join(", ") || NONE, "text", "removing"],
          [
            "Copied",
            (it) => [
              <progress aria-label="Copied" value={it.copied_bytes} max={it.total_bytes || 1} />,
              ` ${size(it.copied_bytes)} of ${size(it.total_bytes)}`,
            ],
            "text",
            "copied_bytes",
          ],
        ]}
      />
    </>
  );
}
