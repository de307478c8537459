// The view is the fragment of the URL: `#/topic?name=orders&tab=options`.
import { useEffect, useState } from "preact/hooks";
import { type Query, withQuery } from "./api";

export interface Route {
  view: string;
  query: Record<string, string | undefined>;
}

export function currentRoute(): Route {
  const [, view = "", query = ""] = /^#\/?([^?]*)\??(.*)$/s.exec(location.hash) ?? [];
  return { view, query: Object.fromEntries(new URLSearchParams(query)) };
}

export function href(view: string, query?: Query): string {
  return withQuery(`#/${view}`, query);
}

/** The present view with other parameters. */
export function amended(changes: Query): string {
  const { view, query } = currentRoute();
  return href(view, { ...query, ...changes });
}

export function useRoute(): Route {
  const [route, setRoute] = useState(currentRoute);
  useEffect(() => {
    const follow = (): void => setRoute(currentRoute());
    addEventListener("hashchange", follow);
    return () => removeEventListener("hashchange", follow);
  }, []);
  return route;
}
