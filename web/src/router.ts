// Views are named in the fragment of the URL, as in #/topics/orders/records?filter=key%3D7. So they also work below a proxy's prefix.
import { useLayoutEffect, useState } from "preact/hooks";

export type Query = Record<string, string | number | string[] | undefined>;
type Route = { path: string[]; query: Record<string, string> };

export function withQuery(path: string, query: Query): string {
  const given = Object.entries(query).filter(([, value]) => value !== undefined && value !== "");
  const pairs = given.flatMap(([name, value]) => [value].flat().map((one) => [name, String(one)]));
  return pairs.length ? `${path}?${new URLSearchParams(pairs)}` : path;
}

export const link = (...path: (string | number)[]) => `#/${path.map(encodeURIComponent).join("/")}`;

export function go(...path: string[]) {
  location.hash = link(...path);
}

function current(): Route {
  const [path = "", ...query] = location.hash.slice(2).split("?");
  try {
    return { path: path.split("/").map(decodeURIComponent), query: Object.fromEntries(new URLSearchParams(query.join("?"))) };
  } catch {
    return { path: [path], query: {} };
  }
}

/** Changes parameters of the view, without a new entry in the browser's history. */
export function setQuery(changes: Query) {
  const { path, query } = current();
  history.replaceState(null, "", withQuery(link(...path), { ...query, ...changes }));
  dispatchEvent(new Event("hashchange"));
}

export function useRoute(): Route {
  const [, setHash] = useState(location.hash);
  useLayoutEffect(() => {
    const update = () => setHash(location.hash);
    addEventListener("hashchange", update);
    return () => removeEventListener("hashchange", update);
  }, []);
  return current();
}
