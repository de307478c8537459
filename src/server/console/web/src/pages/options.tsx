// The options of a topic, a queue or a broker.
import type { ComponentChildren, VNode } from "preact";
import { useState } from "preact/hooks";
import { type Body, call, change, useLive, withQuery } from "../api";
import { age, NONE, size, visible } from "../format";
import { Action, Input, type Values } from "../forms";
import { Alert, Badge, Empty, Filter, Loaded, Prose } from "../parts";
import { currentRoute } from "../route";
import { Table } from "../table";

type Option = Body<"Options">["options"][number];

function shown({ name, value, is_sensitive }: Option): ComponentChildren {
  const number = Number(value);
  const unit = name.endsWith(".ms") ? age : name.endsWith(".bytes") ? size : undefined;
  return (
    <div class="wrap">
      {is_sensitive ? "(secret)" : visible(value || NONE)}
      {unit && number >= 1000 && Number.isSafeInteger(number) && <div class="muted">{unit(number)}</div>}
    </div>
  );
}

function Edit({ option, path, topic }: { option: Option; path: string; topic?: string }): VNode {
  const [warning, setWarning] = useState("");
  const submit = async (values: Values): Promise<boolean> => {
    const options = { [option.name]: values("value").trim() || null };
    if (!warning) {
      const { questions } = await call<Body<"Questions">>("POST", "options/preview", { topic, options });
      setWarning(questions.join(" "));
      if (questions.length > 0) return false;
    }

    await change("PATCH", topic ? withQuery("topic", { name: topic }) : path, { options });
    return true;
  };
  const forget = (): void => setWarning("");

  return (
    <Action
      label="Edit"
      title={option.name}
      submit={warning ? "Change it" : "Save"}
      isDangerous={!!warning}
      onSubmit={submit}
      onInput={forget}
      onClose={forget}
    >
      <p>
        <Prose text={option.help} />
      </p>
      <Input
        label="Value"
        name="value"
        {...(option.is_sensitive ? { type: "password" } : { type: "text" })}
        required={option.is_sensitive}
        defaultValue={option.is_set ? (option.value ?? "") : ""}
      />
      {!option.is_sensitive && (
        <p class="muted">Empty returns to the default. Times and sizes take units, such as 7d and 1GiB.</p>
      )}
      {warning && <Alert kind="warn" line={warning} />}
    </Action>
  );
}

export function Options({ path, topic }: { path: string; topic?: string }): VNode {
  const live = useLive<Body<"Options">>(path);
  const filter = currentRoute().query.filter?.toLowerCase() ?? "";

  const table = (options: Option[]): VNode =>
    options.length === 0 ? (
      <Empty>No option matches.</Empty>
    ) : (
      <Table
        label="List of options"
        items={options}
        columns={[
          [
            "Option",
            ({ name, help }) => [
              <code>{visible(name)}</code>,
              <div class="muted">
                <Prose text={help} />
              </div>,
            ],
            "wide",
            "name",
          ],
          ["Value", shown, "code", "value"],
          [
            "Source",
            ({ source }) => <Badge kind={source === "default" ? undefined : "good"}>{source}</Badge>,
            "text",
            "source",
          ],
          [
            "Change",
            (option) =>
              option.is_read_only ? (
                <span class="muted">at a restart</span>
              ) : (
                <Edit option={option} path={path} topic={topic} />
              ),
          ],
        ]}
      />
    );

  return (
    <>
      <div class="row toolbar">
        <Filter label="Filter options" />
      </div>
      <Loaded live={live}>{({ options }) => table(options.filter(({ name }) => name.includes(filter)))}</Loaded>
    </>
  );
}
