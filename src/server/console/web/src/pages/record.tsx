// One record, in a dialog.
import type { VNode } from "preact";
import { useEffect, useState } from "preact/hooks";
import { type Body, call, type Live, Problem, type Query, type Schemas, sleep, toProblem, withQuery } from "../api";
import { bytesOf, contentOf, count, hex, literal, oneLine, shownPart, size, time, visible } from "../format";
import { Dialog } from "../forms";
import { below, isCut, parse } from "../json";
import { Badge, Copy, Loaded } from "../parts";
import { amended } from "../route";
import { Table } from "../table";
import { Produce } from "./produce";
import { AddColumn, Find, Tree } from "./tree";

type Found = Schemas["Record"];

const SHOWN_BYTES = 256 << 10;
/** A record of a tiered topic takes a download. */
const ATTEMPTS_MAX = 40;
const RETRY_MS = 250;

export function TransactionState({ record }: { record: Found }): VNode | null {
  if (record.transaction === null) return null;
  return record.transaction === "aborted" ? <Badge kind="bad">Aborted</Badge> : <Badge kind="warn">Pending</Badge>;
}

function Bytes({ title, record }: { title: "Key" | "Value"; record: Found }): VNode {
  const [chosen, choose] = useState<string>();
  const path = title === "Key" ? "key" : "value";
  const stored = record[path];
  const field = shownPart(record, path);
  if (stored === null || field === null) return <h3>{title}: null</h3>;

  const bytes = bytesOf(field);
  const json = parse(field);
  const { text, schemaId } = contentOf(field);
  const origin = record[`decoded_${path}`]?.origin ?? (schemaId === undefined ? undefined : `schema id ${schemaId}`);
  const filter = `${path === "value" && field.text !== undefined ? "text" : path} == ${literal(field)}`;

  const views = new Map<string, () => VNode>();
  if (json && "entries" in json) views.set("JSON", () => <Tree json={json} path={path} />);
  if (text !== undefined) views.set("Text", () => <Find filter={filter}>{visible(text)}</Find>);
  views.set("Hex", () => <Find filter={filter}>{hex(bytesOf(stored))}</Find>);
  const view = chosen ?? [...views.keys()][0] ?? "Hex";

  return (
    <>
      <div class="row">
        <h3 class="grow">
          {title}{" "}
          <small>
            {isCut(field) ? `the first ${size(bytes.length)} of ${size(field.size)}` : size(stored.size)}
            {origin && ` · ${origin}`}
          </small>
        </h3>
        <div class="switch" role="group" aria-label={`${title} as`}>
          {[...views.keys()].map((name) => (
            <button key={name} aria-pressed={name === view} onClick={() => choose(name)}>
              {name}
            </button>
          ))}
        </div>
        {!isCut(field) && <Copy what={`the ${path}`} text={text ?? literal(field)} />}
      </div>
      {field.size > 0 && <pre tabIndex={0}>{views.get(view)?.()}</pre>}
    </>
  );
}

function Headers({ record: { headers, header_count } }: { record: Found }): VNode {
  type Header = Found["headers"][number];
  const path = ({ name }: Header): string => below("headers", name?.text ?? "");
  // A filter sees only the last header of a name. The search for a text sees all.
  const filter = (header: Header): string =>
    headers.findLast((other) => path(other) === path(header)) === header
      ? `${path(header)} == ${literal(header.value)}`
      : literal(header.value);

  return (
    <>
      <Table
        label="Headers"
        items={headers}
        columns={[
          ["Header", (header) => <AddColumn path={path(header)}>{oneLine(header.name)}</AddColumn>, "code", path],
          ["Value", (header) => <Find filter={filter(header)}>{oneLine(header.value, 2000)}</Find>, "wide code"],
        ]}
      />
      {header_count > headers.length && <p class="muted">The download has all {count(header_count)} headers.</p>}
    </>
  );
}

function isWhole({ key, value, headers, header_count }: Found): boolean {
  return (
    headers.length === header_count &&
    ![key, value, ...headers.flatMap((header) => [header.name, header.value])].some(isCut)
  );
}

async function load(selection: Query): Promise<Found> {
  const path = withQuery("search", { ...selection, field_bytes: SHOWN_BYTES });
  for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt += 1) {
    const {
      records: [record],
      warnings,
      cursor,
      is_idle,
    } = await call<Body<"Step">>("POST", path, {});
    if (record && String(record.offset) === selection.from) return record;
    if (!is_idle || !cursor || warnings.length > 0) throw new Problem(404, warnings[0] ?? "the log has no such record");
    await sleep(RETRY_MS);
  }
  throw new Problem(503, "the record has not come: the object store is slow, or you are above your quota");
}

/** `at` is PARTITION:OFFSET. */
export function Record({ topic, at, decode }: { topic: string; at: string; decode: boolean }): VNode {
  const [partition, from] = at.split(":");
  const selection = { topic, partition, from, uncommitted: true, decode, limit: 1 };
  const [live, setLive] = useState<Live<Found>>({});
  useEffect(() => {
    load(selection).then(
      (data) => setLive({ data }),
      (error) => setLive({ problem: toProblem(error) }),
    );
  }, []);

  return (
    <Dialog
      title={`Partition ${partition}, offset ${from}`}
      wide
      onClose={() => location.replace(amended({ record: null }))}
    >
      {(close) => (
        <div class="stack">
          <Loaded live={live}>
            {(record) => (
              <>
                <div class="row muted">
                  <Find filter={`timestamp == ${record.timestamp_ms}`}>{time(record.timestamp_ms)}</Find>
                  <span class="grow">
                    <TransactionState record={record} />
                  </span>
                  <span>Click a value to search for it, or a name to make it a column.</span>
                </div>
                <Bytes title="Key" record={record} />
                <Bytes title="Value" record={record} />
                {record.header_count > 0 && <Headers record={record} />}
              </>
            )}
          </Loaded>
          <div class="row end">
            {live.data && isWhole(live.data) && <Produce topic={topic} original={live.data} />}
            <a class="button" href={withQuery("api/export", { ...selection, format: "jsonl" })} download>
              Download it whole
            </a>
            <button onClick={close}>Close</button>
          </div>
        </div>
      )}
    </Dialog>
  );
}
