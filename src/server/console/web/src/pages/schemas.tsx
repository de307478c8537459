// The subjects of the schema registry: their versions, the differences between them, and a check of a new schema.
import type { VNode } from "preact";
import { useState } from "preact/hooks";
import { type Body, call, type Schemas, useLive, withQuery } from "../api";
import { visible } from "../format";
import { Area, Field, Form } from "../forms";
import { Alert, Copy, Filter, Heading, List, Loaded, Tabs, Tiles, Warnings } from "../parts";
import { amended, currentRoute, href } from "../route";

type Details = Body<"Subject">;

/** Each read appends a record to the registry's log, which confirms its leader. */
const REFRESH_MS = 15_000;

export function Subjects(): VNode {
  return (
    <>
      <Heading title="Schemas">
        <Filter label="Filter subjects" />
      </Heading>
      <List<Body<"Subjects">["items"][number]>
        path="schemas"
        refreshMs={REFRESH_MS}
        label="List of subjects"
        empty="No schema is registered yet. Serializers do that by themselves, and so does `ottla schema register`."
        columns={[["Subject", ({ name }) => <a href={href("schema", { name })}>{visible(name)}</a>, "wide", "name"]]}
      />
    </>
  );
}

function Difference({ lines }: { lines: Schemas["Difference"] }): VNode {
  const line = ({ change, text }: Schemas["Difference"][number]): VNode | string => {
    if (change === "same") return `  ${visible(text)}\n`;
    return change === "added" ? <ins>+ {visible(text)}</ins> : <del>- {visible(text)}</del>;
  };
  return <pre tabIndex={0}>{lines.map(line)}</pre>;
}

function Choice(props: { label: string; name: string; value: number; versions: number[] }): VNode {
  return (
    <Field label={props.label}>
      {(id) => (
        <select
          id={id}
          value={props.value}
          onInput={(event) => location.replace(amended({ [props.name]: event.currentTarget.value }))}
        >
          {props.versions.map((version) => (
            <option key={version}>{version}</option>
          ))}
        </select>
      )}
    </Field>
  );
}

function Text({ details: { shown, versions } }: { details: Details }): VNode {
  return (
    <div class="card stack">
      <div class="row">
        <Choice label="Version" name="version" value={shown.version} versions={versions} />
        <span class="grow" />
        <Copy what="the schema" text={shown.schema} />
      </div>
      <pre tabIndex={0}>{visible(shown.schema)}</pre>
      {shown.references.map(({ name, subject, version }) => (
        <p key={name}>
          It refers to <code>{visible(name)}</code> in{" "}
          <a href={href("schema", { name: subject, version })}>{`version ${version} of ${visible(subject)}`}</a>.
        </p>
      ))}
    </div>
  );
}

function Changes({ details: { shown, versions, against, difference } }: { details: Details }): VNode {
  return (
    <div class="card stack">
      <div class="row">
        {against !== null && <Choice label="From version" name="against" value={against} versions={versions} />}
        <Choice label="To version" name="version" value={shown.version} versions={versions} />
      </div>
      {against === null ? <p class="muted">This is the first version.</p> : <Difference lines={difference} />}
    </div>
  );
}

function Check({ name }: { name: string }): VNode {
  const [review, setReview] = useState<Body<"SchemaReview">>();
  const loadFile = async (input: HTMLInputElement): Promise<void> => {
    const text = await input.files?.[0]?.text();
    const area = input.form?.elements.namedItem("schema");
    if (text !== undefined && area instanceof HTMLTextAreaElement) area.value = text;
  };
  const check = async (schema: string): Promise<void> =>
    setReview(await call<Body<"SchemaReview">>("POST", "schema/check", { name, schema }));

  return (
    <div class="card stack">
      <Form submit="Check" onSubmit={(values) => check(values("schema"))} onInput={() => setReview(undefined)}>
        <Field label="File">
          {(id) => <input id={id} type="file" onChange={(event) => void loadFile(event.currentTarget)} />}
        </Field>
        <Area label="New schema" name="schema" rows={10} required />
      </Form>
      {review?.is_compatible && <p role="status">The schema would be accepted. Nothing was registered.</p>}
      {review?.messages.map((line) => (
        <Alert key={line} line={`not compatible: ${line}`} />
      ))}
      {review && <Warnings lines={review.warnings} />}
      {review && review.difference.length > 0 && <Difference lines={review.difference} />}
    </div>
  );
}

export function Subject({ name }: { name: string }): VNode {
  const { version, against } = currentRoute().query;
  const live = useLive<Details>(withQuery("schema", { name, version, against }), REFRESH_MS);
  return (
    <>
      <Heading title={name} kind="Subject" />
      <Loaded live={live}>
        {(details) => (
          <>
            <Tiles
              items={[
                ["Format", details.shown.format],
                ["Version", details.shown.version],
                ["Id", details.shown.id],
                ["Compatibility", visible(details.level)],
              ]}
            />
            <Tabs
              name={name}
              tabs={[
                ["Schema", <Text details={details} />],
                ["Changes", <Changes details={details} />],
                ["Check", <Check name={name} />],
              ]}
            />
          </>
        )}
      </Loaded>
    </>
  );
}
