// Calls the node. The types come from docs/openapi.yaml.
import { useEffect, useState } from "preact/hooks";
import type { components } from "../generated/api";

export type Schemas = components["schemas"];
export type Body<Name extends keyof components["responses"]> =
  components["responses"][Name]["content"]["application/json"];
export type Query = Record<string, string | number | boolean | null | undefined>;

/** A node that takes longer counts as away. */
const READ_MS = 12_000;
const CHANGE_MS = 40_000;
const REFRESH_MS = 2000;
const RIGHTS_REFRESH_MS = 10_000;
/** Makes all views ask again. */
export const REFRESH = "refresh";

export class Problem extends Error {
  /** The status is 0 if the node does not answer. */
  constructor(
    readonly status: number,
    message: string,
  ) {
    super(message);
  }

  get isTransient(): boolean {
    return [0, 429, 502, 503, 504].includes(this.status);
  }
}

export function toProblem(error: unknown): Problem {
  return error instanceof Problem ? error : new Problem(400, error instanceof Error ? error.message : "it failed");
}

export function withQuery(path: string, query: Query = {}): string {
  const given = Object.entries(query).filter(([, value]) => value != null && value !== "" && value !== false);
  const text = new URLSearchParams(given.map(([name, value]) => [name, String(value)])).toString();
  return text ? `${path}?${text}` : path;
}

export async function call<T>(method: string, path: string, body?: unknown, signal?: AbortSignal): Promise<T> {
  const timeout = AbortSignal.timeout(method === "GET" ? READ_MS : CHANGE_MS);
  let response: Response, json: unknown;
  try {
    response = await fetch(`api/${path}`, {
      method,
      headers: { "Content-Type": "application/json" },
      body: JSON.stringify(body),
      signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
    });
    json = response.status === 413 ? { error: "a request may have at most 2 MiB" } : await response.json();
  } catch {
    throw new Problem(0, "this node does not answer");
  }
  if (!response.ok) throw new Problem(response.status, (json as Body<"Problem">).error);
  return json as T;
}

export async function change<T>(method: string, path: string, body?: unknown): Promise<T> {
  const result = await call<T>(method, path, body);
  dispatchEvent(new Event(REFRESH));
  return result;
}

export function sleep(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

export interface Live<T> {
  data?: T;
  problem?: Problem;
}

/** Asks again and again while the page is visible. The last data stays through a transient problem. */
export function useLive<T>(path: string, refreshMs = REFRESH_MS): Live<T> {
  const [live, setLive] = useState<Live<T>>({});
  useEffect(() => {
    let running = new AbortController();
    const poll = async ({ signal }: AbortController): Promise<void> => {
      for (let isFirst = true; !signal.aborted; isFirst = false) {
        if (isFirst || !document.hidden) {
          try {
            setLive({ data: await call<T>("GET", path, undefined, signal) });
          } catch (error) {
            const problem = toProblem(error);
            if (!signal.aborted) setLive((last) => ({ problem, data: problem.isTransient ? last.data : undefined }));
            // Asking again would only fill the audit log.
            if (problem.status === 403) return;
          }
        }
        await sleep(refreshMs);
      }
    };
    const restart = (): void => {
      running.abort();
      void poll((running = new AbortController()));
    };
    restart();
    addEventListener(REFRESH, restart);
    return () => {
      running.abort();
      removeEventListener(REFRESH, restart);
    };
  }, [path]);
  return live;
}

/** What the user may change in the cluster, and in the topic or group `name`. Nothing, until the node has answered. */
export function useRights(name?: string): Partial<Body<"Rights">> {
  return useLive<Body<"Rights">>(withQuery("rights", { name }), RIGHTS_REFRESH_MS).data ?? {};
}
