import type { VNode } from "preact";
import { type Body, change, type Schemas, useRights, withQuery } from "../api";
import { count, size, visible } from "../format";
import { Action, Input, Select, type Values } from "../forms";
import { Badge, Filter, Heading, List, Tabs } from "../parts";

const OPERATIONS =
  "Read Write Create Delete Alter Describe DescribeConfigs AlterConfigs IdempotentWrite ClusterAction CreateTokens DescribeTokens All";
const RESOURCES = "Topic Group Cluster TransactionalId DelegationToken User";
const QUOTAS =
  "producer_byte_rate consumer_byte_rate request_percentage controller_mutation_rate connection_creation_rate";
const ACL_FIELDS = ["principal", "host", "permission", "operation", "resource_type", "pattern_type", "resource_name"];
const ENTITIES = ["user", "client-id", "ip"];

function Remove({ what, run }: { what: string; run: () => Promise<unknown> }): VNode {
  return <Action label="Delete" title={`Delete ${visible(what)}?`} submit="Delete" isDangerous onSubmit={run} />;
}

function Users(): VNode {
  const may = useRights();
  const save = (it: Values): Promise<unknown> => change("PUT", "users", { name: it("name"), password: it("password") });
  return (
    <>
      <div class="row toolbar">
        <Filter label="Filter users" />
        {may.alter_access && (
          <Action label="Add a user, or change a password" title="User and password" submit="Save" onSubmit={save}>
            <Input label="User" name="name" required />
            <Input label="Password" name="password" type="password" autocomplete="new-password" required />
          </Action>
        )}
      </div>
      <List<Body<"Users">["items"][number]>
        path="users"
        label="List of users"
        empty={
          <>
            No SCRAM users. <code>ottla security init</code> sets up TLS and logins.
          </>
        }
        columns={[
          ["User", (it) => visible(it.name), "wide", "name"],
          ["Mechanisms", (it) => it.mechanisms.join(", "), "text", "mechanisms"],
          [
            "Change",
            ({ name }) =>
              may.alter_access && (
                <Remove what={`the user ${name}`} run={() => change("DELETE", withQuery("users", { name }))} />
              ),
          ],
        ]}
      />
    </>
  );
}

function Acls(): VNode {
  const may = useRights();
  const add = (it: Values): Promise<unknown> =>
    change("POST", "acls", Object.fromEntries(ACL_FIELDS.map((name) => [name, it(name)])));
  const resource = (it: Schemas["Acl"]): string =>
    `${it.resource_type} ${it.pattern_type === "Prefixed" ? "with the prefix " : ""}${it.resource_name}`;
  const rule = (it: Schemas["Acl"]): string =>
    `“${it.permission} ${it.principal} from ${it.host} ${it.operation} on ${resource(it)}”`;
  return (
    <>
      <div class="row toolbar">
        <Filter label="Filter ACLs" />
        {may.alter_access && (
          <Action label="New ACL" title="New ACL" submit="Add" onSubmit={add}>
            <div class="row">
              <Input label="Principal" name="principal" defaultValue="User:" required wide />
              <Input label="Host" name="host" defaultValue="*" required />
            </div>
            <div class="row">
              <Select label="Permission" name="permission" options={["Allow", "Deny"]} />
              <Select label="Operation" name="operation" options={OPERATIONS.split(" ")} />
              <Select label="Resource" name="resource_type" options={RESOURCES.split(" ")} />
            </div>
            <div class="row">
              <Input label="Name, * for all, or kafka-cluster" name="resource_name" required wide />
              <Select label="Pattern" name="pattern_type" options={["Literal", "Prefixed"]} />
            </div>
          </Action>
        )}
      </div>
      <List<Schemas["Acl"]>
        path="acls"
        label="List of ACLs"
        empty="No ACLs yet."
        columns={[
          ["Principal", (it) => visible(it.principal), "text", "principal"],
          [
            "Permission",
            (it) => <Badge kind={it.permission === "Allow" ? "good" : "bad"}>{it.permission}</Badge>,
            "text",
            "permission",
          ],
          ["Operation", (it) => it.operation, "text", "operation"],
          ["Resource", (it) => visible(resource(it)), "wide", "resource_name"],
          ["Host", (it) => visible(it.host), "text", "host"],
          [
            "Change",
            (it) => may.alter_access && <Remove what={rule(it)} run={() => change("DELETE", withQuery("acls", it))} />,
          ],
        ]}
      />
    </>
  );
}

function Quotas(): VNode {
  const may = useRights();
  const save = (it: Values): Promise<unknown> => {
    const entity = Object.fromEntries(ENTITIES.filter(it).map((kind) => [kind, it(kind) === "*" ? null : it(kind)]));
    return change("PUT", "quotas", { entity, key: it("key"), value: Number(it("value")) });
  };
  const who = ({ entity }: Schemas["Quota"]): string =>
    Object.entries(entity)
      .map(([kind, name]) => (name === null ? `every ${kind}` : `${kind} ${name}`))
      .join(", ");
  return (
    <>
      <div class="row toolbar">
        <Filter label="Filter quotas" />
        {may.alter_quotas && (
          <Action label="Set a quota" title="Set a quota" submit="Save" onSubmit={save}>
            <p>Name a user, a client id or both, or else an address. * sets the default.</p>
            <div class="row">
              <Input label="User" name="user" wide />
              <Input label="Client id" name="client-id" wide />
              <Input label="Address" name="ip" wide />
            </div>
            <div class="row">
              <Select label="Quota" name="key" options={QUOTAS.split(" ")} />
              <Input label="Value" name="value" type="number" min={0} step="any" required />
            </div>
          </Action>
        )}
      </div>
      <List<Schemas["Quota"]>
        path="quotas"
        label="List of quotas"
        empty="No quotas: every client may use as much as it can."
        columns={[
          ["For", (it) => visible(who(it)), "wide", "entity"],
          ["Quota", (it) => it.key, "code", "key"],
          [
            "Value",
            (it) => (it.key.endsWith("byte_rate") ? `${size(it.value)}/s` : count(it.value)),
            "number",
            "value",
          ],
          [
            "Change",
            (it) =>
              may.alter_quotas && (
                <Remove what={`${it.key} of ${who(it)}`} run={() => change("PUT", "quotas", { ...it, value: null })} />
              ),
          ],
        ]}
      />
    </>
  );
}

export function Security(): VNode {
  return (
    <>
      <Heading title="Security" />
      <Tabs
        tabs={[
          ["Users", <Users />],
          ["ACLs", <Acls />],
          ["Quotas", <Quotas />],
        ]}
      />
    </>
  );
}
