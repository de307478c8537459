// The frame around all pages: navigation, the login, and the state of the node.
import { render, type VNode } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { type Body, change, useLive } from "./api";
import { visible } from "./format";
import { Broker, Brokers } from "./pages/brokers";
import { Clients } from "./pages/clients";
import { Group, Groups } from "./pages/groups";
import { Login } from "./pages/login";
import { Overview } from "./pages/overview";
import { Queue, Queues } from "./pages/queues";
import { Subject, Subjects } from "./pages/schemas";
import { Security } from "./pages/security";
import { Backup, Tiers } from "./pages/store";
import { Topic, Topics } from "./pages/topics";
import { Transactions } from "./pages/transactions";
import { Alert, Badge, Empty, Heading, ReadOnly } from "./parts";
import { href, useRoute } from "./route";

const SECTIONS = [
  "Overview",
  "Topics",
  "Groups",
  "Queues",
  "Clients",
  "Schemas",
  "Brokers",
  "Tiers",
  "Backup",
  "Transactions",
  "Security",
];
const PAGES = new Map<string, (props: { name: string }) => VNode>([
  ["", Overview],
  ["overview", Overview],
  ["topics", Topics],
  ["topic", Topic],
  ["groups", Groups],
  ["group", Group],
  ["queues", Queues],
  ["queue", Queue],
  ["clients", Clients],
  ["schemas", Subjects],
  ["schema", Subject],
  ["brokers", Brokers],
  ["broker", Broker],
  ["tiers", Tiers],
  ["backup", Backup],
  ["transactions", Transactions],
  ["security", Security],
]);

function Unknown(): VNode {
  return (
    <>
      <Heading title="No such page" />
      <Empty>
        <a href={href("")}>Go to the overview</a>
      </Empty>
    </>
  );
}

function Theme(): VNode {
  const [theme, setTheme] = useState(localStorage.getItem("theme") ?? "system");
  useEffect(() => {
    document.documentElement.dataset.theme = theme;
    localStorage.setItem("theme", theme);
  }, [theme]);
  return (
    <select aria-label="Theme" value={theme} onInput={(event) => setTheme(event.currentTarget.value)}>
      <option value="system">System theme</option>
      <option value="light">Light</option>
      <option value="dark">Dark</option>
    </select>
  );
}

function App(): VNode {
  const { view, query } = useRoute();
  const { data: session, problem } = useLive<Body<"Session">>("session");
  const [main, node, name] = [useRef<HTMLElement>(null), session?.node, query.name ?? ""];
  const shown = useRef(`${view} ${name}`);
  // A screen reader learns of the new page, as after a load.
  useEffect(() => {
    if (shown.current !== `${view} ${name}`) main.current?.focus();
    shown.current = `${view} ${name}`;
  }, [view, name]);
  const Page = PAGES.get(view) ?? Unknown;
  const isCurrent = (title: string): boolean => title.toLowerCase().startsWith(view || "overview");
  return (
    <ReadOnly.Provider value={node?.is_read_only ?? true}>
      <header>
        <button class="skip" onClick={() => main.current?.focus()}>
          Skip to the content
        </button>
        <a class="brand" href={href("")}>
          <img src="icon.svg" alt="" width={26} height={26} /> Ottla
        </a>
        <nav aria-label="Main">
          {node &&
            SECTIONS.map((title) => (
              <a key={title} href={href(title.toLowerCase())} aria-current={isCurrent(title) && "page"}>
                {title}
              </a>
            ))}
        </nav>
        <div class="row">
          {node?.is_read_only && <Badge>Read-only</Badge>}
          {node && session?.needs_login && (
            <>
              <span class="muted">{visible(node.user)}</span>
              <button onClick={() => void change("DELETE", "session").catch(() => undefined)}>Log out</button>
            </>
          )}
          <Theme />
        </div>
      </header>
      <main ref={main} tabIndex={-1}>
        {problem && (
          <Alert
            line={
              problem.isTransient
                ? `${problem.message}. What you see may be out of date. Reconnecting…`
                : problem.message
            }
          />
        )}
        {!problem && node?.is_current === false && (
          <Alert line="This node reaches no leader of the quorum. What you see may be out of date." />
        )}
        {node ? <Page key={`${view} ${name}`} name={name} /> : session && <Login session={session} />}
      </main>
      <footer>{node && `Node ${node.node_id} of cluster ${node.cluster_id} · Ottla ${node.version}`}</footer>
    </ReadOnly.Provider>
  );
}

render(<App />, document.body);
