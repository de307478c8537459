// Shows why a record was found. The brokers decide what matches; this file only points at it.
import type { VNode } from "preact";
import type { Schemas } from "./api";
import { textOf, visible } from "./format";

/** So many characters precede a match. More would push it out of a narrow column. */
const LEAD_LENGTH = 16;
const NAMED_FIELDS_MAX = 3;
const STRING = String.raw`"(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'`;
const PATH = String.raw`(?<![\w.])(?:value|headers)(?:\.\w+\b(?!\s*\()|\[(?:\d+|"(?:[^"\\]|\\.)*")\])+`;

/** A text without its quotes, both as it was typed and with its escapes resolved. */
function spellingsOf(text: string): string[] {
  const bare = new RegExp(`^b?(${STRING})$`).exec(text)?.[1]?.slice(1, -1) ?? text;
  try {
    return [bare, JSON.parse(`"${bare}"`) as string];
  } catch {
    return [bare];
  }
}

/** Finds the words of a text search, or the texts that an expression gives to `text.contains`. */
export function patternOf(filter: string, isTextSearch: boolean): RegExp | undefined {
  const calls = filter.matchAll(new RegExp(String.raw`\b(?:text|value)\.contains\(\s*(${STRING})`, "g"));
  const texts = isTextSearch ? [filter.trim()] : Array.from(calls, ([, text = ""]) => text);

  const choices = texts
    .flatMap(spellingsOf)
    .filter((text) => text !== "")
    .map((text) => text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"));
  return choices.length > 0 ? new RegExp(choices.join("|"), isTextSearch ? "iu" : "u") : undefined;
}

/** The first fields of the value and the headers that an expression names outside of its strings. */
export function fieldsNamedBy(expression: string): string[] {
  const tokens = [...expression.matchAll(new RegExp(`${STRING}|(${PATH})`, "g"))];
  return [...new Set(tokens.flatMap(([, path]) => path ?? []))].slice(0, NAMED_FIELDS_MAX);
}

/** About `length` characters of a field, from shortly before its first match, which is marked. */
export function excerpt(field: Schemas["Field"], pattern: RegExp | undefined, length: number): VNode | undefined {
  if (!field || !pattern) return undefined;
  const text = textOf(field);
  const match = pattern.exec(text);
  if (!match) return undefined;

  const start = Math.max(0, match.index - LEAD_LENGTH);
  const end = start + length;
  const matchEnd = Math.min(end, match.index + match[0].length);
  return (
    <>
      {start > 0 && "…"}
      {visible(text.slice(start, match.index))}
      <mark>{visible(text.slice(match.index, matchEnd))}</mark>
      {visible(text.slice(matchEnd, end))}
      {end < text.length && "…"}
    </>
  );
}
