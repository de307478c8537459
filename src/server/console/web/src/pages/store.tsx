// The object store: tiered topics, and the backup.
import type { VNode } from "preact";
import { type Body, useLive } from "../api";
import { age, count, NONE, plural, shellWord, size, time } from "../format";
import { Badge, Empty, Filter, Heading, List, Loaded, Tiles, TopicLink, Warnings } from "../parts";
import { Table } from "../table";
import { Troubles } from "./overview";

type Tier = Body<"Tiers">["items"][number];

/** Each refresh reads restore points from the store. */
const BACKUP_REFRESH_MS = 15_000;

function StoreTroubles(): VNode {
  const troubles = useLive<Body<"Overview">>("overview").data?.troubles ?? [];
  return <Troubles troubles={troubles.filter(({ problem }) => /^(store|backup)_/.test(problem))} />;
}

function state({ unknown_partitions, waiting_segments }: Tier): VNode {
  if (unknown_partitions) return <Badge kind="warn">{plural(unknown_partitions, "partition")} not counted</Badge>;
  return waiting_segments ? (
    <Badge>{plural(waiting_segments, "segment")} to upload</Badge>
  ) : (
    <Badge kind="good">Uploaded</Badge>
  );
}

export function Tiers(): VNode {
  return (
    <>
      <Heading title="Tiers">
        <Filter label="Filter topics" />
      </Heading>
      <StoreTroubles />
      <List<Tier>
        path="tiers"
        label="List of tiered topics"
        empty={
          <>
            No topic is tiered. That takes <code>object.store.url</code> on the brokers, and{" "}
            <code>remote.storage.enable=true</code> on the topic.
          </>
        }
        columns={[
          ["Topic", ({ name }) => <TopicLink name={name} />, "wide", "name"],
          ["On disk", (tier) => size(tier.local_bytes), "number", "local_bytes"],
          ["In the store", (tier) => size(tier.stored_bytes), "number", "stored_bytes"],
          ["Segments", (tier) => count(tier.stored_segments), "number", "stored_segments"],
          ["To upload", (tier) => size(tier.waiting_bytes), "number", "waiting_bytes"],
          ["To delete", (tier) => size(tier.retired_bytes), "number", "retired_bytes"],
          ["State", state, "text", "waiting_segments"],
        ]}
      />
    </>
  );
}

function Points({ backup }: { backup: Body<"Backup"> }): VNode {
  const { is_enabled, is_behind, age_ms, oldest, points, url } = backup;
  if (!is_enabled && points.length === 0) {
    return (
      <Empty>
        The backup is off. It takes <code>object.store.url</code> and <code>backup.enable=true</code> on all brokers.
      </Empty>
    );
  }

  const coverage = (stale: number): VNode =>
    stale ? (
      <Badge kind="warn">{plural(stale, "partition")} out of date</Badge>
    ) : (
      <Badge kind="good">All partitions</Badge>
    );
  return (
    <>
      <Tiles
        items={[
          ["State", !is_enabled ? "Off" : is_behind ? "Behind" : "On"],
          ["Last complete point", age_ms === null ? NONE : `${age(age_ms)} ago`],
          ["Reaches back", oldest ? age(Math.max(0, Date.now() - oldest.time_ms)) : NONE],
          ["A point every", age(backup.interval_ms)],
          ["Kept for", age(backup.retention_ms)],
        ]}
      />
      <h2>The newest restore points</h2>
      <p class="muted toolbar">
        To check their records, run <code>ottla backup verify --from {shellWord(url ?? "URL")}</code>
      </p>
      {points.length === 0 ? (
        <Empty>No restore point was read.</Empty>
      ) : (
        <Table
          label="Restore points"
          items={points}
          columns={[
            ["Point", (point) => point.number, "text", "number"],
            ["Time", (point) => time(point.time_ms), "text", "time_ms"],
            ["Covers", (point) => coverage(point.stale_partitions), "text", "stale_partitions"],
            ["Offsets", (point) => count(point.offsets), "number", "offsets"],
          ]}
        />
      )}
    </>
  );
}

export function Backup(): VNode {
  return (
    <>
      <Heading title="Backup" />
      <StoreTroubles />
      <Loaded live={useLive<Body<"Backup">>("backup", BACKUP_REFRESH_MS)}>
        {(backup) => [<Warnings lines={backup.warnings} />, <Points backup={backup} />]}
      </Loaded>
    </>
  );
}
