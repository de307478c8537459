// Who is connected, and who writes and reads a topic.
import type { VNode } from "preact";
import { type Body, useLive, withQuery } from "../api";
import { age, capitalized, count, few, NONE, size, visible } from "../format";
import { Empty, Filter, Heading, Loaded, Paged, TopicLink } from "../parts";
import { currentRoute } from "../route";
import type { Column } from "../table";

type Client = Body<"Clients">["items"][number];

/** Each refresh visits all connections of all brokers. */
const REFRESH_MS = 5000;
const TOPICS_SHOWN = 3;
/** A client that was seen more recently is shown as active. */
const ACTIVE_MS = 2000;

function Name({ client }: { client: Client }): VNode {
  return (
    <>
      <bdi>{visible(client.client_id) || "(no id)"}</bdi>
      {client.software.length > 0 && <div class="muted">{visible(few(client.software))}</div>}
      {client.groups.length > 0 && <div class="muted">Group {visible(few(client.groups))}</div>}
      {client.trouble && <div class="trouble">{visible(capitalized(client.trouble))}</div>}
    </>
  );
}

/** A list that may lack a name says so. */
function Topics({ names, client }: { names: string[]; client: Client }): VNode {
  const remarks = [
    names.length > TOPICS_SHOWN && `${count(names.length - TOPICS_SHOWN)} more`,
    client.has_hidden_topics && "may have hidden ones",
    client.is_truncated && "not all are kept",
  ].filter(Boolean);

  return (
    <>
      {names.slice(0, TOPICS_SHOWN).map((name) => (
        <div key={name}>
          <TopicLink name={name} />
        </div>
      ))}
      {remarks.length > 0 ? <div class="muted">{remarks.join(", ")}</div> : names.length === 0 && NONE}
    </>
  );
}

const COLUMNS: Column<Client>[] = [
  ["Client", (client) => <Name client={client} />, "wide", "client_id"],
  ["User", ({ user }) => <div class="wrap">{visible(user)}</div>, "text", "user"],
  ["Address", ({ address }) => address, "text", "address"],
  ["Open", ({ connections }) => count(connections), "number", "connections"],
  ["Writes", (client) => <Topics names={client.writes} client={client} />, "text", "writes"],
  ["Reads", (client) => <Topics names={client.reads} client={client} />, "text", "reads"],
  ["In/s", (client) => size(client.in_bytes_per_second), "number", "in_bytes_per_second"],
  ["Out/s", (client) => size(client.out_bytes_per_second), "number", "out_bytes_per_second"],
  ["Last seen", ({ idle_ms }) => (idle_ms < ACTIVE_MS ? "now" : `${age(idle_ms)} ago`), "number", "idle_ms"],
];

/** The clients of one topic, or all. */
export function ClientList({ topic }: { topic?: string }): VNode {
  const { page, filter, sort } = currentRoute().query;
  const live = useLive<Body<"Clients">>(withQuery("clients", { topic, page, filter, sort }), REFRESH_MS);
  if (live.problem?.status === 403)
    return <Empty>The list of clients needs Describe on the cluster{topic && " and on the topic"}.</Empty>;

  const nobody = topic ? "No client writes or reads this topic." : "No client is connected, or remembered.";
  return (
    <Loaded live={live}>
      {(clients) => (
        <div class="stack">
          <Paged
            page={clients}
            label="List of clients"
            empty={clients.warnings.length > 0 ? "No client was found, but not all are known." : nobody}
            columns={COLUMNS}
          />
          <p class="muted">{clients.notes.map((note) => `${capitalized(note)}.`).join(" ")}</p>
        </div>
      )}
    </Loaded>
  );
}

export function Clients(): VNode {
  return (
    <>
      <Heading title="Clients">
        <Filter label="Filter clients" />
      </Heading>
      <ClientList />
    </>
  );
}
