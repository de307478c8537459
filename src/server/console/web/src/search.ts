// Drives a search: asks for one step after the other, and adds them up.
import { useEffect, useRef, useState } from "preact/hooks";
import { type Body, call, type Query, type Schemas, sleep, toProblem, withQuery } from "./api";

/** A search pauses after so many more records, and the page keeps the last `KEPT_MAX`. */
const BATCH = 200;
const NEWEST = 100;
const KEPT_MAX = 1000;
const GROUPS_MAX = 10_000;
const IDLE_MS = 500;

export interface Results {
  state: "running" | "paused" | "done" | "failed";
  records: Schemas["Record"][];
  counts: Map<string, number>;
  totals: Body<"Step">["totals"];
  advanced: number;
  remaining: number;
  cursor: Schemas["Cursor"];
  older: Schemas["Cursor"];
  passedOver: number;
  heldBack: number;
  isTextSearch: boolean;
  /** What the whole search leaves out. */
  lasting: string[];
  warnings: string[];
  failure?: string;
}

const NOTHING: Results = {
  state: "running",
  records: [],
  counts: new Map(),
  totals: {
    read: 0,
    read_bytes: 0,
    matched: 0,
    skipped: 0,
    not_json: 0,
    skip_reason: null,
    type_mismatch: null,
    has_met_types: false,
  },
  advanced: 0,
  remaining: 0,
  cursor: null,
  older: null,
  passedOver: 0,
  heldBack: 0,
  isTextSearch: false,
  lasting: [],
  warnings: [],
};

function add(results: Results, step: Body<"Step">): Results {
  const [counts, sums, more] = [new Map(results.counts), results.totals, step.totals];
  for (const { value, count } of step.counts) counts.set(value, (counts.get(value) ?? 0) + count);
  if (counts.size > GROUPS_MAX)
    throw new Error("there are more than 10,000 different values: count by something coarser");
  const lasting = [...new Set([...results.lasting, ...step.omissions])];
  return {
    state: step.cursor ? "running" : "done",
    records: [...results.records, ...step.records].slice(-KEPT_MAX),
    counts,
    totals: {
      read: sums.read + more.read,
      read_bytes: sums.read_bytes + more.read_bytes,
      matched: sums.matched + more.matched,
      skipped: sums.skipped + more.skipped,
      not_json: sums.not_json + more.not_json,
      skip_reason: more.skipped > more.not_json ? more.skip_reason : (sums.skip_reason ?? more.skip_reason),
      has_met_types: sums.has_met_types || more.has_met_types,
      type_mismatch: sums.type_mismatch ?? more.type_mismatch,
    },
    advanced: results.advanced + step.advanced,
    remaining: step.remaining,
    cursor: step.cursor,
    older: step.older,
    passedOver: results.passedOver + step.passed_over,
    heldBack: step.held_back,
    isTextSearch: step.is_text_search,
    lasting,
    warnings: [...new Set([...lasting, ...step.warnings])],
  };
}

export interface Search {
  results: Results;
  pause: () => void;
  resume: () => void;
  showOlder: () => void;
}

/** Begins anew when `selection` or `round` changes. */
export function useSearch(selection: Query, round: number): Search {
  const [results, setResults] = useState(NOTHING);
  const running = useRef(new AbortController());
  const run = async (from: Results): Promise<void> => {
    running.current.abort();
    const { signal } = (running.current = new AbortController());
    const isForward = !!selection.from && !selection.follow;
    const pausesAt = isForward && !selection.count_by ? from.totals.matched + BATCH : Infinity;
    const page_size = selection.from || selection.follow || selection.count_by ? undefined : NEWEST;
    // A tail from an earlier position first reads up to the end.
    let isLive = !selection.from || selection.from === "end";
    let now: Results = { ...from, state: "running" };
    setResults(now);
    while (now.state === "running") {
      const limit = Math.min(selection.from || selection.follow ? BATCH : NEWEST, pausesAt - now.totals.matched);
      const skip_ahead = isLive && !!selection.follow && !selection.count_by;
      let rests = true;
      try {
        const path = withQuery("search", { ...selection, skip_ahead, limit, page_size });
        const step = await call<Body<"Step">>("POST", path, { cursor: now.cursor }, signal);
        now = add(now, step);
        isLive ||= step.is_idle && step.warnings.length === 0;
        rests = step.is_idle || (skip_ahead && step.remaining === 0);
      } catch (error) {
        const { isTransient, status, message } = toProblem(error);
        const warnings = status === 0 ? now.lasting : [...now.lasting, message];
        now = isTransient ? { ...now, warnings } : { ...now, state: "failed", failure: message };
      }
      if (signal.aborted) return;
      if (now.state === "running" && now.totals.matched >= pausesAt) now = { ...now, state: "paused" };
      setResults(now);
      if (now.state === "running" && rests) await sleep(IDLE_MS);
    }
  };
  useEffect(() => {
    void run(NOTHING);
    return () => running.current.abort();
  }, [withQuery("", selection), round]);
  const pause = (): void => {
    running.current.abort();
    setResults((it) => ({ ...it, state: "paused" }));
  };
  return {
    results,
    pause,
    resume: () => void run(results),
    showOlder: () => void run({ ...results, cursor: results.older, older: null }),
  };
}
