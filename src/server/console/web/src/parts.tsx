// What all pages are made of.
import { type ComponentChildren, createContext, type TargetedEvent, type VNode } from "preact";
import { useEffect, useState } from "preact/hooks";
import { type Live, type Schemas, useLive, withQuery } from "./api";
import { capitalized, count, visible } from "./format";
import { amended, currentRoute, href } from "./route";
import { type Column, SortedTable } from "./table";

export const ReadOnly = createContext(false);

interface Parent {
  children?: ComponentChildren;
}

export function Heading({ title, kind, children }: { title: string; kind?: string } & Parent): VNode {
  useEffect(() => {
    document.title = `${visible(title)} · Ottla`;
  }, [title]);
  return (
    <div class="heading">
      <h1>
        {kind && <small>{kind} </small>}
        {visible(title)}
      </h1>
      <div class="row">{children}</div>
    </div>
  );
}

export function Alert({ line, kind = "bad" }: { line: string; kind?: "bad" | "warn" }): VNode {
  return (
    <p class={`alert ${kind}`} role={kind === "bad" ? "alert" : "status"}>
      <Prose text={capitalized(line)} />
    </p>
  );
}

export function Warnings({ lines }: { lines: string[] }): VNode | null {
  if (lines.length === 0) return null;
  return (
    <div class="alert warn" role="status">
      {lines.map((line) => (
        <div key={line}>
          <Prose text={capitalized(line)} />
        </div>
      ))}
    </div>
  );
}

export function Badge({ kind, children }: { kind?: "good" | "warn" | "bad" } & Parent): VNode {
  return <span class={`badge ${kind ?? ""}`}>{children}</span>;
}

export function Empty({ children }: Parent): VNode {
  return <p class="empty">{children}</p>;
}

export function Tiles({ items }: { items: [string, ComponentChildren][] }): VNode {
  return (
    <dl class="tiles">
      {items.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

/** The banner of the page already says when the node is away. */
export function Loaded<T>({ live, children }: { live: Live<T>; children: (data: T) => ComponentChildren }): VNode {
  return (
    <>
      {live.problem && live.problem.status !== 0 && <Alert line={live.problem.message} />}
      {live.data ? children(live.data) : !live.problem && <Empty>Loading…</Empty>}
    </>
  );
}

/** The node puts commands and options between backticks. */
export function Prose({ text }: { text: string }): VNode {
  return (
    <>
      {visible(text)
        .split(/`([^`]+)`/)
        .map((part, at) => (at % 2 ? <code>{part}</code> : part))}
    </>
  );
}

export function Copy({ what, text }: { what: string; text: string }): VNode {
  const [label, setLabel] = useState("Copy");
  // `navigator.clipboard` is missing where the console has no HTTPS.
  const copy = (): void => {
    const fill = (event: ClipboardEvent): void => {
      event.clipboardData?.setData("text/plain", text);
      event.preventDefault();
    };
    document.addEventListener("copy", fill);
    setLabel(document.execCommand("copy") ? "Copied" : "Not copied");
    document.removeEventListener("copy", fill);
  };
  return (
    <button class="small" aria-label={`${label} ${what}`} onClick={copy} onBlur={() => setLabel("Copy")}>
      {label}
    </button>
  );
}

export type Page<T> = Schemas["Page"] & { items: T[] };
interface ListProps<T> {
  label: string;
  columns: Column<T>[];
  empty: ComponentChildren;
}

export function Paged<T>({ page, label, columns, empty }: ListProps<T> & { page: Page<T> }): VNode {
  const { filter, sort = "" } = currentRoute().query;
  const onSort = (next: string): void => location.replace(amended({ sort: next, page: null }));
  return (
    <>
      <Warnings lines={page.warnings} />
      {page.total > 0 ? (
        <SortedTable label={label} items={page.items} columns={columns} sort={sort} onSort={onSort} />
      ) : (
        <Empty>{filter ? `Nothing matches “${visible(filter)}”.` : empty}</Empty>
      )}
      {page.pages > 1 && (
        <nav class="pager" aria-label={`Pages of ${label}`}>
          {page.page > 1 && <a href={amended({ page: page.page - 1 })}>Previous</a>}
          <span>
            Page {count(page.page)} of {count(page.pages)} · {count(page.total)} in all
          </span>
          {page.page < page.pages && <a href={amended({ page: page.page + 1 })}>Next</a>}
        </nav>
      )}
    </>
  );
}

/** A list that the node pages, filters and sorts, as the URL says. */
export function List<T>({
  path,
  name,
  refreshMs,
  ...rest
}: ListProps<T> & { path: string; name?: string; refreshMs?: number }): VNode {
  const { page, filter, sort } = currentRoute().query;
  const live = useLive<Page<T>>(withQuery(path, { name, page, filter, sort }), refreshMs);
  return <Loaded live={live}>{(data) => <Paged page={data} {...rest} />}</Loaded>;
}

export function Filter({ label }: { label: string }): VNode {
  const follow = (event: TargetedEvent<HTMLInputElement>): void =>
    location.replace(amended({ filter: event.currentTarget.value, page: null }));
  const value = currentRoute().query.filter ?? "";
  return <input type="search" aria-label={label} placeholder={label} value={value} onInput={follow} />;
}

/** Shows the content of the tab that the URL names, or of the first. */
export function Tabs({ name, tabs, children }: { name?: string; tabs: [string, ComponentChildren][] } & Parent): VNode {
  const { view, query } = currentRoute();
  const [current, content] = tabs.find(([title]) => title.toLowerCase() === query.tab) ?? tabs[0] ?? [];
  return (
    <>
      <div class="tab-row">
        <nav class="tabs" aria-label="Sections">
          {tabs.map(([title]) => (
            <a key={title} href={href(view, { name, tab: title.toLowerCase() })} aria-current={title === current}>
              {title}
            </a>
          ))}
        </nav>
        {children}
      </div>
      <div key={current}>{content}</div>
    </>
  );
}

export function TopicLink({ name }: { name: string }): VNode {
  return <a href={href("topic", { name })}>{name}</a>;
}

export function Places({ places }: { places: Schemas["Places"] }): VNode {
  return (
    <>
      {places.map(({ topic, partitions }) => (
        <div key={topic}>
          <TopicLink name={topic} /> {partitions.slice(0, 20).join(", ")}
          {partitions.length > 20 && ` and ${count(partitions.length - 20)} more`}
        </div>
      ))}
    </>
  );
}
