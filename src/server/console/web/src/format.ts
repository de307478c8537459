// Numbers, times and the bytes of records as text.
import type { Schemas } from "./api";

type Field = Schemas["Field"];
export const NONE = "–";
const SCHEMA_ID_BYTES = 5;

export function count(value: number | null): string {
  return value === null ? NONE : value.toLocaleString("en-US");
}

export function plural(value: number, noun: string): string {
  return `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
}

/** Names such as `value.id` stay as they are. */
export function capitalized(line: string): string {
  return line.replace(/^[a-z](?=[a-z]*[ ,:])/, (letter) => letter.toUpperCase());
}

export function size(bytes: number | null): string {
  if (bytes === null) return NONE;
  const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  const value = bytes / 1024 ** power;
  return `${value.toFixed(power && value < 100 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][power]}`;
}

export function age(ms: number | null): string {
  if (ms === null) return NONE;
  if (ms > 0 && ms < 1000) return `${ms} ms`;
  const seconds = Math.round(ms / 1000);
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7200) return `${Math.round(seconds / 60)} min`;
  return seconds < 172_800 ? `${Math.round(seconds / 3600)} h` : `${count(Math.round(seconds / 86_400))} d`;
}

/** `minutes` counts eastwards from UTC. */
function zone(minutes: number): string {
  if (minutes === 0) return "UTC";
  return (minutes > 0 ? "+" : "-") + new Date(Math.abs(minutes) * 60_000).toISOString().slice(11, 16);
}

/** In the browser's time zone. Each time names its own offset, because summer time changes it. */
export function time(ms: number): string {
  const minutes = -new Date(ms).getTimezoneOffset();
  const local = new Date(ms + minutes * 60_000);
  if (ms < 0 || isNaN(local.getTime())) return NONE;
  return `${local.toISOString().slice(0, -1).replace("T", " ")} ${zone(minutes)}`;
}

/** Shows control characters, and those that would reorder the text around them. */
export function visible(text: string): string {
  const escape = (it: string): string => `\\u${it.charCodeAt(0).toString(16).padStart(4, "0")}`;
  return text.replace(/(?![\n\t])[\p{Cc}\p{Bidi_Control}]/gu, escape);
}

export function bytesOf(field: NonNullable<Field>): Uint8Array {
  if (field.text !== undefined) return new TextEncoder().encode(field.text);
  return Uint8Array.from(atob(field.base64 ?? ""), (it) => it.charCodeAt(0));
}

function digits(bytes: Uint8Array): string {
  return Array.from(bytes, (it) => it.toString(16).padStart(2, "0")).join(" ");
}

/** The text of a field. JSON may follow the id of a schema. */
export function contentOf(field: NonNullable<Field>): { text?: string; schemaId?: number } {
  if (field.text !== undefined && !field.text.startsWith("\0")) return { text: field.text };

  const bytes = bytesOf(field);
  const text = new TextDecoder().decode(bytes.subarray(SCHEMA_ID_BYTES));
  const isFramed = bytes[0] === 0 && /^[{[]/.test(text) && !text.slice(0, -1).includes("\ufffd");
  return isFramed ? { text, schemaId: new DataView(bytes.buffer).getUint32(1) } : { text: field.text };
}

/** As JSON and filters write it. */
export function quoted(text: string): string {
  return visible(JSON.stringify(text));
}

/** As a filter writes it. */
export function literal(field: Field): string {
  if (field === null) return "null";
  if (field.text !== undefined) return quoted(field.text);
  const escape = (letter: string): string => `\\x${letter.charCodeAt(0).toString(16).padStart(2, "0")}`;
  return `b"${atob(field.base64 ?? "").replace(/[^!-~]|["\\]/g, escape)}"`;
}

/** JSON may spell `ü` as `\u00fc`. Other escapes stay. */
function readable(text: string): string {
  if (!/^\s*[{["]/.test(text)) return text;
  return text.replace(/\\\\|\\u(?!00[0-7])([\da-fA-F]{4})/g, (all, code?: string) =>
    code ? String.fromCharCode(parseInt(code, 16)) : all,
  );
}

export function textOf(field: Field): string {
  return readable((field && contentOf(field).text) ?? literal(field));
}

export function oneLine(field: Field, length = 200): string {
  const text = textOf(field);
  return visible(text.slice(0, length)) + (text.length > length ? "…" : "");
}

export function few(names: string[]): string {
  return (names.slice(0, 3).join(", ") || NONE) + (names.length > 3 ? ` and ${count(names.length - 3)} more` : "");
}

/** For a command that people paste. */
export function shellWord(text: string): string {
  return /^[\w.:/-]+$/.test(text) ? text : `'${visible(text).replaceAll("'", "'\\''")}'`;
}

export function hex(bytes: Uint8Array): string {
  const lines = [];
  for (let at = 0; at < bytes.length; at += 16) {
    const line = bytes.subarray(at, at + 16);
    const letters = String.fromCharCode(...line.map((it) => (it >= 32 && it < 127 ? it : 46)));
    lines.push(`${at.toString(16).padStart(6, "0")}  ${digits(line).padEnd(47)}  ${letters}`);
  }
  return lines.join("\n");
}

/** A key or a value as a filter sees it: its JSON if it was decoded, and a key that is a string as its text. */
export function shownPart(record: Schemas["Record"], part: "key" | "value"): Field {
  const decoded = record[`decoded_${part}`];
  if (!decoded) return record[part];
  if (part === "value" || !/^".*"$/s.test(decoded.text) || new TextEncoder().encode(decoded.text).length < decoded.size)
    return decoded;

  const text = JSON.parse(decoded.text) as string;
  return { text, size: new TextEncoder().encode(text).length };
}
