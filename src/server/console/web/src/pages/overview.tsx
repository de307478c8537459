import type { VNode } from "preact";
import { type Body, useLive } from "../api";
import { age, capitalized, count, plural, size, visible } from "../format";
import { Empty, Heading, Loaded, Prose, Tiles, Warnings } from "../parts";
import { href } from "../route";
import { Table } from "../table";
import { DiskUse } from "./brokers";
import { GroupLink } from "./groups";

/** A chart of a node that has just started still spans so many samples. */
const SPAN_MIN = 30;
/** A line with more turns is a blur. */
const DETAILS_MAX = 60;
const DISKS_SHOWN = 5;
const LAG_REFRESH_MS = 5000;

/** Moving averages. */
function smoothed(values: number[]): number[] {
  const width = Math.ceil(values.length / DETAILS_MAX);
  return values.map((_, at) => {
    const last = values.slice(Math.max(0, at + 1 - width), at + 1);
    return last.reduce((sum, value) => sum + value) / last.length;
  });
}

function Chart(props: { title: string; values: number[]; intervalMs: number; show: (value: number) => string }): VNode {
  const { title, values, show } = props;
  const [peak, span] = [Math.max(0, ...values), Math.max(values.length - 1, SPAN_MIN)];
  const left = span - values.length + 1;
  const line = smoothed(values)
    .map((value, at) => `${left + at},${100 - (96 * value) / (peak || 1)}`)
    .join(" ");
  const spanned = age(span * props.intervalMs);
  return (
    <figure class="card chart">
      <figcaption>
        {title} <strong>{show(values.at(-1) ?? 0)}/s</strong>
      </figcaption>
      <svg
        viewBox={`0 0 ${span} 101`}
        preserveAspectRatio="none"
        role="img"
        aria-label={`${title} in the last ${spanned}`}
      >
        {values.length > 1 && <polygon points={`${left},101 ${line} ${span},101`} />}
        <polyline points={line} />
      </svg>
      <div class="axis">
        <span>{spanned} ago</span>
        <span>peak {show(peak)}/s</span>
        <span>now</span>
      </div>
    </figure>
  );
}

function Traffic(): VNode {
  const live = useLive<Body<"Traffic">>("traffic");
  if (live.problem?.status === 403) return <Empty>The charts need Describe on the cluster.</Empty>;
  return (
    <Loaded live={live}>
      {({ samples, interval_ms: ms, warnings }) => (
        <>
          <Warnings lines={warnings} />
          <div class="charts">
            <Chart title="Records in" values={samples.map((it) => it.records_in)} intervalMs={ms} show={count} />
            <Chart title="Bytes in" values={samples.map((it) => it.bytes_in)} intervalMs={ms} show={size} />
            <Chart title="Bytes out" values={samples.map((it) => it.bytes_out)} intervalMs={ms} show={size} />
          </div>
        </>
      )}
    </Loaded>
  );
}

export function Troubles({ troubles }: Pick<Body<"Overview">, "troubles">): VNode | null {
  if (troubles.length === 0) return null;
  return (
    <ul class="card troubles">
      {troubles.map(({ detail, remedy }, at) => (
        <li key={at}>
          <Prose text={capitalized(detail)} />
          <p class="muted">
            <Prose text={capitalized(remedy)} />
          </p>
        </li>
      ))}
    </ul>
  );
}

function Health({ overview }: { overview: Body<"Overview"> }): VNode {
  const { problems, troubles, warnings, offline, writes_fail } = overview;
  const internal = (number: number): VNode | false => number > 0 && <small> + {count(number)} internal</small>;
  const isSure = warnings.length === 0;

  return (
    <>
      {problems.length > 0 ? (
        <p class={`alert ${offline || writes_fail ? "bad" : "warn"}`} role="status">
          <strong>Needs attention.</strong> {visible(problems.join(". "))}.
        </p>
      ) : (
        <p class={`alert ${isSure ? "good" : "warn"}`} role="status">
          <strong>{isSure ? "Healthy." : "Not all was checked."}</strong>{" "}
          {isSure
            ? "All brokers are up, all replicas are in sync, and no broker reports trouble."
            : "The rest shows no trouble."}
        </p>
      )}
      <Warnings lines={warnings} />
      <Troubles troubles={troubles} />
      <Tiles
        items={[
          ["Brokers up", `${overview.brokers_up} of ${overview.brokers}`],
          ["Topics", [count(overview.topics), internal(overview.internal_topics)]],
          ["Partitions", [count(overview.partitions), internal(overview.internal_partitions)]],
          ["Under-replicated", count(overview.under_replicated)],
          ["Without a leader", count(offline)],
        ]}
      />
    </>
  );
}

function Lag(): VNode {
  const live = useLive<Body<"Lag">>("overview/lag", LAG_REFRESH_MS);
  return (
    <section>
      <h2>
        Most lag{" "}
        {live.data && (
          <small>
            {count(live.data.lag)} in <a href={href("groups", { sort: "-lag" })}>{plural(live.data.groups, "group")}</a>
          </small>
        )}
      </h2>
      <Loaded live={live}>
        {({ slowest, warnings }) => [
          <Warnings lines={warnings} />,
          slowest.length === 0 ? (
            <Empty>No group is known to lag.</Empty>
          ) : (
            <Table
              label="Groups with the most lag"
              items={slowest}
              columns={[
                ["Group", ({ name }) => <GroupLink name={name} />, "wide", "name"],
                ["Members", ({ members }) => count(members), "number", "members"],
                ["Lag", ({ lag }) => count(lag), "number", "lag"],
              ]}
            />
          ),
        ]}
      </Loaded>
    </section>
  );
}

function Disks({ disks }: Pick<Body<"Overview">, "disks">): VNode {
  const free = (disk: (typeof disks)[number]): number => (disk.free_bytes ?? -1) / (disk.total_bytes || 1);
  return (
    <section>
      <h2>
        Fullest disks{" "}
        <small>
          of <a href={href("brokers")}>{plural(disks.length, "disk")}</a>
        </small>
      </h2>
      <Table
        label="The fullest disks"
        items={disks.toSorted((one, other) => free(one) - free(other)).slice(0, DISKS_SHOWN)}
        columns={[
          ["Broker", ({ broker }) => broker, "text", "broker"],
          ["Directory", ({ path }) => <div class="line">{visible(path)}</div>, "wide code", "path"],
          ["Use", (disk) => <DiskUse {...disk} />, "text", free],
        ]}
      />
    </section>
  );
}

export function Overview(): VNode {
  const live = useLive<Body<"Overview">>("overview");
  return (
    <>
      <Heading title="Overview" />
      <Loaded live={live}>{(overview) => <Health overview={overview} />}</Loaded>
      <Traffic />
      <div class="halves">
        <Lag />
        {!!live.data?.disks.length && <Disks disks={live.data.disks} />}
      </div>
    </>
  );
}
