// The results of a search: records with the chosen columns, or counts.
import type { VNode } from "preact";
import type { Schemas } from "../api";
import { count, NONE, oneLine, shownPart, size, textOf, time, visible } from "../format";
import { compact, isCut, type Json, lookUp, parse, pathsOf, stepsOf } from "../json";
import { excerpt, fieldsNamedBy, patternOf } from "../match";
import { amended, currentRoute } from "../route";
import type { Results } from "../search";
import { type Column, Table } from "../table";
import { TransactionState } from "./record";

type Row = Schemas["Record"];
type Field = Schemas["Field"];

const COUNTS_SHOWN = 200;
const CELL_LENGTH_MAX = 48;
const LINE_LENGTH_MAX = 400;

/** A live tail shows each record many times. */
const trees = new WeakMap<object, Json | undefined>();

function treeOf(field: Field): Json | undefined {
  if (field === null) return undefined;
  if (!trees.has(field)) trees.set(field, parse(field));
  return trees.get(field);
}

function shortened(text: string, length: number): string {
  return text.length > length ? `${text.slice(0, length)}…` : text;
}

function marked(field: Field, pattern: RegExp | undefined, length: number): VNode | string {
  return excerpt(field, pattern, length) ?? oneLine(field, length);
}

function fieldColumn(path: string): Column<Row> {
  const [root, ...steps] = stepsOf(path);
  const text = (row: Row): string => {
    if (root === "headers") {
      const header = row.headers.findLast(({ name }) => name?.text === steps.join("."));
      return header ? oneLine(header.value) : NONE;
    }

    const field = shownPart(row, root === "key" ? "key" : "value");
    const found = lookUp(treeOf(field), root === "key" || root === "value" ? steps : stepsOf(path));
    return found ? compact(found) : isCut(field) ? "(too far into the record)" : NONE;
  };
  const order = (row: Row): string | number | null => {
    const shown = text(row);
    return shown === NONE ? null : isNaN(Number(shown)) ? shown : Number(shown);
  };
  return [visible(path), (row) => shortened(text(row), CELL_LENGTH_MAX), "code", order];
}

/** Says where a text search has found a record whose key and value show no match. */
function matchElsewhere(row: Row, pattern: RegExp): VNode | undefined {
  const matches = (field: Field): boolean => field !== null && pattern.test(textOf(field));
  const parts = [shownPart(row, "key"), shownPart(row, "value")];
  if (parts.some(matches)) return undefined;

  const header = row.headers.find(({ name, value }) => matches(name) || matches(value));
  if (!header) return parts.some(isCut) ? <span class="badge">Open it to see the match</span> : undefined;
  return (
    <span class="badge">
      {marked(header.name, pattern, CELL_LENGTH_MAX)}: {marked(header.value, pattern, CELL_LENGTH_MAX)}
    </span>
  );
}

export function Counts({ counts }: { counts: Results["counts"] }): VNode {
  const sorted = [...counts].sort((one, other) => other[1] - one[1]);
  const total = sorted.reduce((sum, [, records]) => sum + records, 0);
  return (
    <>
      <Table
        label="Counts"
        items={sorted.slice(0, COUNTS_SHOWN)}
        columns={[
          ["Value", ([value]) => visible(value), "code", ([value]) => value],
          ["Records", ([, records]) => count(records), "number", ([, records]) => records],
          ["Share", ([, records]) => <progress aria-hidden value={records} max={total} />, "wide"],
        ]}
      />
      {sorted.length > COUNTS_SHOWN && <p class="muted">The download has all {count(sorted.length)} values.</p>}
    </>
  );
}

export function Found({ results, isNewestFirst }: { results: Results; isNewestFirst: boolean }): VNode {
  const sorted = results.records.toSorted(
    (one, other) => one.timestamp_ms - other.timestamp_ms || one.offset - other.offset,
  );

  const { filter = "", columns } = currentRoute().query;
  const pattern = patternOf(filter, results.isTextSearch);
  const words = results.isTextSearch ? pattern : undefined;
  const paths = columns || results.isTextSearch ? pathsOf(columns) : fieldsNamedBy(filter);
  const value = (row: Row): VNode => (
    <div class="line">
      <TransactionState record={row} /> {words && matchElsewhere(row, words)}{" "}
      {marked(shownPart(row, "value"), pattern, LINE_LENGTH_MAX)}
    </div>
  );

  return (
    <div class="dense">
      <Table
        label="Records found"
        items={isNewestFirst ? sorted.reverse() : sorted}
        columns={[
          ["Time", (row) => time(row.timestamp_ms), "text", "timestamp_ms"],
          ["Partition", (row) => row.partition, "number", "partition"],
          [
            "Offset",
            (row) => <a href={amended({ record: `${row.partition}:${row.offset}` })}>{row.offset}</a>,
            "number",
            "offset",
          ],
          [
            "Key",
            (row) => marked(shownPart(row, "key"), words, CELL_LENGTH_MAX),
            "code",
            (row) => shownPart(row, "key")?.text,
          ],
          ...paths.map(fieldColumn),
          ["Value", value, "wide code"],
          ["Size", (row) => size(row.value?.size ?? null), "number", (row) => row.value?.size],
        ]}
      />
      {results.totals.matched > sorted.length && (
        <p class="muted">The page keeps the {count(sorted.length)} that it has read last. A download has all.</p>
      )}
    </div>
  );
}
