// JSON with colours and folds. A value leads to its filter, and a name to its column.
import type { ComponentChildren, VNode } from "preact";
import { useState } from "preact/hooks";
import { count, quoted } from "../format";
import { below, type Branch, type Json, pathsOf } from "../json";
import { amended, currentRoute } from "../route";

/** A longer list begins folded. */
const OPEN_ENTRIES_MAX = 100;
/** A filter has at most 4,096 bytes. */
const FILTER_LENGTH_MAX = 1300;

export function Find({
  filter,
  kind,
  children,
}: {
  filter: string;
  kind?: string;
  children: ComponentChildren;
}): VNode {
  if (filter.length > FILTER_LENGTH_MAX) return <span class={kind}>{children}</span>;
  const target = amended({ filter, record: null, from: null, count_by: null, follow: null });
  return (
    <a class={`find ${kind ?? ""}`} href={target} title="Find the records with this value" draggable={false}>
      {children}
    </a>
  );
}

export function AddColumn({ path, children }: { path: string; children: ComponentChildren }): VNode {
  const columns = [...new Set([...pathsOf(currentRoute().query.columns), path])].join(", ");
  return (
    <a class="name" href={amended({ columns, record: null })} title="Show as a column" draggable={false}>
      {children}
    </a>
  );
}

function Fold({ json, path, indent }: { json: Branch; path: string; indent: string }): VNode {
  const { kind, entries } = json;
  const [isOpen, setOpen] = useState(entries.length <= OPEN_ENTRIES_MAX);
  const [opening, closing] = kind === "object" ? "{}" : "[]";
  if (entries.length === 0) return <>{[opening, closing]}</>;

  const lines = (): ComponentChildren =>
    entries.map(([step, value], at) => [
      `\n${indent}  `,
      typeof step === "string" && [<AddColumn path={below(path, step)}>{quoted(step)}</AddColumn>, ": "],
      <Tree json={value} path={below(path, step)} indent={`${indent}  `} />,
      at + 1 < entries.length ? "," : `\n${indent}`,
    ]);
  return (
    <>
      <button class="fold" aria-label={`Fold ${path}`} aria-expanded={isOpen} onClick={() => setOpen(!isOpen)} />
      {opening}
      {isOpen ? lines() : <span class="muted"> {count(entries.length)} folded </span>}
      {closing}
    </>
  );
}

export function Tree({ json, path, indent = "" }: { json: Json; path: string; indent?: string }): VNode {
  if ("entries" in json) return <Fold json={json} path={path} indent={indent} />;
  // Only the named fields of a key are read as JSON.
  const filter = /^key\[\d/.test(path) ? json.text : `${path} == ${json.text}`;
  return (
    <Find filter={filter} kind={`json-${json.kind}`}>
      {json.text}
    </Find>
  );
}
