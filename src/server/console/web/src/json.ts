// JSON as a tree that keeps the text of its numbers, which `JSON.parse` would round.
import type { Schemas } from "./api";
import { bytesOf, contentOf, quoted } from "./format";

/** The name of a field, or an index. */
export type Step = string | number;
export type Json = { kind: "string" | "number" | "word"; text: string } | Branch;
export interface Branch {
  kind: "object" | "list";
  entries: [Step, Json][];
}

const DEPTH_MAX = 40;
/** The last string may have lost its end. */
const TOKENS = /"(?:[^"\\]|\\.)*"?|[{}[\]]|[^\s{}[\],:"]+/g;
const STEPS = /([^\s.,[\]"]+)|\[(\d+)\]|\[("(?:[^"\\]|\\.)*")\]/g;
const RESERVED = /^(in|true|false|null)$/;

export function isCut(field: Schemas["Field"]): boolean {
  return field !== null && bytesOf(field).length < field.size;
}

/** Of a field that was cut, it has the values that are whole. Undefined for other text, and for very deep JSON. */
export function parse(field: Schemas["Field"]): Json | undefined {
  const text = (field && contentOf(field).text)?.trim() ?? "";
  try {
    const tokens: string[] = text.match(TOKENS) ?? [];
    if (isCut(field) && /^[{[]/.test(text)) tokens.pop();
    else JSON.parse(text);
    return build(tokens.reverse(), 0);
  } catch {
    return undefined;
  }
}

/** Takes the tokens from the end. */
function build(tokens: string[], depth: number): Json | undefined {
  const token = tokens.pop();
  if (token === undefined) return undefined;
  if (depth > DEPTH_MAX) throw new RangeError("too deep");

  if (token !== "{" && token !== "[") {
    const value: unknown = JSON.parse(token);
    if (typeof value === "string") return { kind: "string", text: quoted(value) };
    return { kind: typeof value === "number" ? "number" : "word", text: token };
  }

  const branch: Branch = { kind: token === "{" ? "object" : "list", entries: [] };
  while (!["}", "]", undefined].includes(tokens.at(-1))) {
    const step = token === "{" ? String(JSON.parse(tokens.pop() ?? "")) : branch.entries.length;
    const value = build(tokens, depth + 1);
    if (value) branch.entries.push([step, value]);
  }
  tokens.pop();
  return branch;
}

export function compact(json: Json): string {
  if ("text" in json) return json.text;
  const entries = json.entries.map(
    ([step, value]) => (typeof step === "string" ? `${quoted(step)}: ` : "") + compact(value),
  );
  return json.kind === "object" ? `{${entries.join(", ")}}` : `[${entries.join(", ")}]`;
}

export function lookUp(json: Json | undefined, steps: Step[]): Json | undefined {
  for (const step of steps)
    json = json && "entries" in json ? json.entries.findLast(([own]) => own === step)?.[1] : undefined;
  return json;
}

/** A path as a filter writes it, one step further. */
export function below(path: string, step: Step): string {
  if (typeof step === "number") return `${path}[${step}]`;
  return /^[A-Za-z_]\w*$/.test(step) && !RESERVED.test(step) ? `${path}.${step}` : `${path}[${quoted(step)}]`;
}

export function stepsOf(path: string): Step[] {
  return Array.from(path.matchAll(STEPS), ([, name, index, text = ""]) => {
    try {
      return name ?? (index ? Number(index) : String(JSON.parse(text)));
    } catch {
      return text;
    }
  });
}

/** The paths of a list with commas. */
export function pathsOf(list = ""): string[] {
  return [...new Set(list.match(/(?:"(?:[^"\\]|\\.)*"|[^\s,"])+/g))];
}
