// Requests to gateway/console, and the hook that keeps their results current.
import { useEffect, useState } from "preact/hooks";
import { parseExact } from "./json";
import { type Query, withQuery } from "./router";

export const REFRESH_MS = 5000;
/** Events of `window`. After a change, everything on the page is loaded again. */
export const CHANGED = "chronik-changed";
export const LOGGED_OUT = "chronik-logged-out";

/** `command` prints a link that logs an operator in. */
export type LoginOffer = { command: string; secured: boolean };

export class ApiError extends Error {
  constructor(
    readonly status: number,
    message: string,
    readonly hint = "",
    readonly login?: LoginOffer,
  ) {
    super(message);
  }
}

export function asApiError(error: unknown): ApiError {
  return error instanceof ApiError ? error : new ApiError(0, error instanceof Error ? error.message : String(error));
}

export const apiUrl = (path: string, query: Query = {}) => withQuery(`api/${path}`, query);

/** GET, or POST with a body. */
export const request = async <T>(url: string, body?: object) => contentOf<T>(url, await send(url, body));

export function send(url: string, body?: object, signal?: AbortSignal): Promise<Response> {
  const options = body && { method: "POST", headers: { "Content-Type": "application/json", "Chronik-Console": "1" }, body: JSON.stringify(body) };
  return fetch(url, { ...options, signal }).catch(() => {
    throw new ApiError(0, "This node does not respond", "Start it, or open the console of another node");
  });
}

/** Throws the error that a response describes. */
export async function contentOf<T>(url: string, response: Response): Promise<T> {
  if (!response.headers.get("Content-Type")?.includes("json"))
    throw new ApiError(response.status, `Unexpected response with status ${response.status}`);
  const content = parseExact(await response.text());
  if (response.ok) return content as T;
  if (response.status === 401 && url !== apiUrl("session")) dispatchEvent(new Event(LOGGED_OUT));
  const { message, hint, login } = content as { message: string; hint?: string; login?: LoginOffer };
  throw new ApiError(response.status, message, hint, login);
}

export async function change<T>(path: string, body: object): Promise<T> {
  const result = await request<T>(apiUrl(path), body);
  dispatchEvent(new Event(CHANGED));
  return result;
}

/** Without either field, it is loading. With both, the data is from before the error. */
export type Resource<T> = { data?: T; error?: ApiError };

/** Loads `path`, and again every `refreshMs` while the page is visible; 0: only after changes. */
export function useApi<T>(path: string, query: Query = {}, refreshMs = REFRESH_MS): Resource<T> {
  const url = apiUrl(path, query);
  const [state, setState] = useState<Resource<T> & { url?: string }>({});
  useEffect(() => {
    let newest = 0;
    let waiting = false;
    async function load() {
      const own = ++newest;
      waiting = true;
      const result: Resource<T> = await request<T>(url).then(
        (data) => ({ data }),
        (error) => ({ error: asApiError(error) }),
      );
      if (own !== newest) return;
      waiting = false;
      const gone = [401, 403, 404].includes(result.error?.status ?? 0);
      setState((old) => ({ url, data: old.url === url && !gone ? old.data : undefined, ...result }));
    }
    load();
    const timer = refreshMs && setInterval(() => document.hidden || waiting || load(), refreshMs);
    addEventListener(CHANGED, load);
    return () => {
      newest += 1;
      clearInterval(timer);
      removeEventListener(CHANGED, load);
    };
  }, [url, refreshMs]);
  return state.url === url ? state : {};
}
