import type { TargetedSubmitEvent, VNode } from "preact";
import { useEffect, useState } from "preact/hooks";
import { type Query, withQuery } from "../api";
import { count, plural, size, visible } from "../format";
import { Check, Input, Position, positionOf, valuesOf } from "../forms";
import { Alert, Empty, Warnings } from "../parts";
import { currentRoute, href } from "../route";
import { type Results, type Search, useSearch } from "../search";
import { Counts, Found } from "./found";
import { PRODUCED } from "./produce";
import { Record } from "./record";

/** A column or a match may be further into the record than a line shows. */
const COLUMN_BYTES = 16 << 10;

function Controls({ topic, onRun }: { topic: string; onRun: () => void }): VNode {
  const { query } = currentRoute();
  const [showsMore, setShowsMore] = useState(
    !!(query.count_by || query.partition || query.uncommitted || query.raw || query.columns),
  );
  const submit = (event: TargetedSubmitEvent<HTMLFormElement>): void => {
    event.preventDefault();
    const values = valuesOf(event.currentTarget);
    const names = ["partition", "filter", "count_by", "columns", "follow", "uncommitted", "raw"];
    const next = href("topic", {
      name: topic,
      from: positionOf(values),
      ...Object.fromEntries(names.map((it) => [it, values(it)])),
    });
    if (next === location.hash) onRun();
    location.hash = next;
  };
  return (
    <form class="controls" onSubmit={submit}>
      <div class="row">
        <Input
          label="Filter"
          name="filter"
          defaultValue={query.filter}
          placeholder={'A word, or value.total > 100 && key.startsWith("eu-")'}
          class="code"
          wide
        />
        <Position
          label="From"
          value={query.from ?? ""}
          choices={[
            ["", "The newest"],
            ["start", "The start"],
            ["end", "The end"],
          ]}
        />
        <Check label="Live tail" name="follow" defaultChecked={!!query.follow} />
        <button type="button" aria-expanded={showsMore} onClick={() => setShowsMore(!showsMore)}>
          More
        </button>
        <button class="primary">Search</button>
      </div>
      <div class="row" hidden={!showsMore}>
        <Input
          label="Columns"
          name="columns"
          defaultValue={query.columns}
          placeholder="value.total, headers.source"
          class="code"
          wide
        />
        <Input
          label="Count by"
          name="count_by"
          defaultValue={query.count_by}
          placeholder="value.country"
          class="code"
        />
        <Input
          label="Partition"
          name="partition"
          type="number"
          min={0}
          defaultValue={query.partition}
          placeholder="all"
        />
        <Check label="Uncommitted" name="uncommitted" defaultChecked={!!query.uncommitted} />
        <Check label="Do not decode" name="raw" defaultChecked={!!query.raw} />
      </div>
      <p class="muted" hidden={!showsMore}>
        A filter is plain words, or CEL: <code>has(value.coupon)</code>, <code>headers.source == "shop"</code>,{" "}
        <code>text.contains("error")</code>, <code>timestamp &gt; now - duration("1h")</code>.
      </p>
    </form>
  );
}

function Progress({ search, selection }: { search: Search; selection: Query }): VNode {
  const { state, totals, advanced, remaining, records, older, passedOver, heldBack } = search.results;
  const verb = {
    running: selection.follow ? "Following" : "Searching",
    paused: "Paused",
    done: !older ? "Done" : totals.matched > records.length ? "Older ones" : "The newest",
    failed: "Failed",
  }[state];
  const download = (format: string): string => withQuery("api/export", { ...selection, follow: false, format });
  return (
    <div class="row progress">
      <strong role="status">{verb}</strong>
      {!selection.follow && state !== "done" && (
        <progress aria-label="Progress of the search" value={advanced} max={advanced + remaining || 1} />
      )}
      <span class="muted grow">
        {selection.filter
          ? `${count(totals.matched)} found in ${plural(totals.read, "record")} (${size(totals.read_bytes)})`
          : `${count(totals.matched)} found`}
        {passedOver > 0 && ` · about ${count(passedOver)} skipped to keep up`}
        {selection.follow && heldBack > 0 && ` · up to ${count(heldBack)} behind an open transaction`}
      </span>
      {(state === "running" || state === "paused") && (
        <button onClick={state === "running" ? search.pause : search.resume}>
          {state === "running" ? "Stop" : "Continue"}
        </button>
      )}
      <span class="muted">Download all as</span>
      <a class="button" href={download("jsonl")} download>
        JSON Lines
      </a>
      <a class="button" href={download("csv")} download>
        CSV
      </a>
    </div>
  );
}

function Skipped({ totals: { read, skipped, not_json, skip_reason } }: Pick<Results, "totals">): VNode | null {
  if (skipped === 0) return null;
  const isMixed = not_json > 0 && not_json < skipped;
  const reason = isMixed ? `${count(not_json)} without JSON, and in others ${skip_reason}` : skip_reason;

  const line = `The filter has no result for ${plural(skipped, "record")}: ${reason}.`;
  return skipped === read ? <Alert kind="warn" line={line} /> : <p class="muted">{visible(line)}</p>;
}

function nothing({ warnings, isTextSearch, advanced }: Results, { filter, from }: Query): string {
  if (warnings.length > 0) return "Nothing was found in what could be read.";
  if (filter) return isTextSearch ? "No key, value or header contains this text." : "No record matches.";
  if (from) return "No records from this position on.";
  return advanced > 0 ? "No committed records here." : "No records here yet.";
}

export function Records({ topic }: { topic: string }): VNode {
  const { from, partition, filter, count_by, follow, uncommitted, raw, record, columns } = currentRoute().query;
  const start = from || ((filter || count_by) && follow ? "end" : undefined);
  const selection = {
    topic,
    from: start,
    partition,
    filter,
    count_by,
    follow: !!follow,
    uncommitted: !!uncommitted,
    decode: !raw,
  };

  const [round, setRound] = useState(0);
  const again = (): void => setRound((last) => last + 1);
  useEffect(() => {
    if (!start && !follow) addEventListener(PRODUCED, again);
    return () => removeEventListener(PRODUCED, again);
  }, [start, follow]);

  const search = useSearch({ ...selection, field_bytes: (columns || filter) && COLUMN_BYTES }, round);
  const { results } = search;
  const { matched, type_mismatch, has_met_types } = results.totals;
  return (
    <>
      <Controls key={withQuery("", { ...selection, columns })} topic={topic} onRun={again} />
      {results.failure ? (
        <Alert line={results.failure} />
      ) : (
        <Progress search={search} selection={{ ...selection, from }} />
      )}
      <Warnings lines={results.warnings.concat(type_mismatch && !has_met_types ? [type_mismatch] : [])} />
      <Skipped totals={results.totals} />
      {matched > 0 &&
        (count_by ? (
          <Counts counts={results.counts} />
        ) : (
          <Found results={results} isNewestFirst={!start || !!follow} />
        ))}
      {results.older && (
        <div class="pager">
          <button onClick={search.showOlder}>Older records</button>
        </div>
      )}
      {matched === 0 && results.state === "done" && <Empty>{nothing(results, selection)}</Empty>}
      {matched === 0 && results.state === "running" && follow && <Empty>Waiting for records…</Empty>}
      {record && <Record key={record} topic={topic} at={record} decode={!raw} />}
    </>
  );
}
