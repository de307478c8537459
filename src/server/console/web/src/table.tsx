// Tables that sort by their columns.
import type { ComponentChildren, VNode } from "preact";
import { useState } from "preact/hooks";

type Kind = "text" | "number" | "code" | "wide" | "wide code";
/** The node sorts a paged list, so there it must be a field. */
type SortKey<T> = (keyof T & string) | ((item: T) => unknown);
export type Column<T> = [title: string, cell: (item: T) => ComponentChildren, kind?: Kind, sortKey?: SortKey<T>];

interface Props<T> {
  label: string;
  items: T[];
  columns: Column<T>[];
}

const COLLATOR = new Intl.Collator("en", { numeric: true });

function nameOf<T>([title, , , sortKey]: Column<T>): string {
  return typeof sortKey === "string" ? sortKey : title;
}

/** The items are in the order of `sort`: the name of a column, after `-` if the largest come first. */
export function SortedTable<T>({
  label,
  items,
  columns,
  sort,
  onSort,
}: Props<T> & { sort: string; onSort: (sort: string) => void }): VNode {
  const head = (column: Column<T>): VNode => {
    const [title, , kind, sortKey] = column;
    const name = nameOf(column);
    const cycle = kind === "number" ? [`-${name}`, name] : [name, `-${name}`];
    const direction = sort === name ? "ascending" : sort === `-${name}` ? "descending" : undefined;
    return (
      <th class={kind === "number" ? kind : undefined} scope="col" aria-sort={direction}>
        {sortKey ? (
          <button type="button" onClick={() => onSort(cycle[cycle.indexOf(sort) + 1] ?? "")}>
            {title}
          </button>
        ) : (
          title
        )}
      </th>
    );
  };

  return (
    <div class="table" role="region" aria-label={label} tabIndex={0}>
      <table>
        <thead>
          <tr>{columns.map(head)}</tr>
        </thead>
        <tbody>
          {items.map((item, at) => (
            <tr key={at}>
              {columns.map(([title, cell, kind]) => (
                <td class={kind} data-title={title}>
                  {cell(item)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

/** What is unknown comes last in both directions. */
function sorted<T>(items: T[], sortKey: SortKey<T>, sign: number): T[] {
  const keyed = items.map((item) => ({ item, key: typeof sortKey === "function" ? sortKey(item) : item[sortKey] }));
  keyed.sort(({ key: one }, { key: other }) => {
    if (one == null || other == null) return Number(one == null) - Number(other == null);
    if (typeof one === "number" && typeof other === "number") return sign * (one - other);
    return sign * COLLATOR.compare(JSON.stringify(one), JSON.stringify(other));
  });
  return keyed.map(({ item }) => item);
}

/** A table that has all its rows, and sorts them itself. */
export function Table<T>({ items, ...rest }: Props<T>): VNode {
  const [sort, setSort] = useState("");
  const [, , , sortKey] = rest.columns.find((column) => nameOf(column) === sort.replace(/^-/, "")) ?? [];
  const shown = sortKey ? sorted(items, sortKey, sort.startsWith("-") ? -1 : 1) : items;
  return <SortedTable {...rest} items={shown} sort={sort} onSort={setSort} />;
}
