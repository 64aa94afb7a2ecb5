// Connects the editor with the page: it loads it, gives it the names to complete, and keeps its text in the URL and in the tab.
import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError } from "../api";
import { setQuery, useRoute } from "../router";
import { useSession } from "../session";
import type { Editor } from "./editor";
import { draftOf, keepDraft } from "./history";
import { type Column, columnsOf } from "./query";

/** Browsers limit how often a page may change its URL. */
const URL_DELAY_MS = 500;
const COLUMNS_FRESH_MS = 300_000;

/** `displaced` gets a text before another takes its place. */
type Options = { topics: string[]; submit: () => void; changed: () => void; displaced: (query: string) => void };

export function useEditor(options: Options) {
  const { user } = useSession();
  const linked = useRoute().query.query ?? "";
  const host = useRef<HTMLDivElement>(null);
  const [editor, setEditor] = useState<Editor>();
  const [error, setError] = useState<ApiError>();
  const latest = useRef(options);
  latest.current = options;
  const timer = useRef(0);
  const written = useRef("");

  function remember(query: string) {
    clearTimeout(timer.current);
    written.current = query;
    if (/^#\/sql\b/.test(location.hash)) setQuery({ query });
  }
  function changed(query: string) {
    keepDraft(user, query);
    latest.current.changed();
    clearTimeout(timer.current);
    timer.current = setTimeout(() => remember(query), URL_DELAY_MS);
  }
  function replace(query: string) {
    if (!editor || editor.text() === query) return;
    latest.current.displaced(editor.text());
    editor.replace(query);
  }

  useEffect(() => {
    const leaving = new AbortController();
    const known = new Map<string, Promise<Column[]>>();
    function columns(topic: string): Promise<Column[]> {
      const found = known.get(topic) ?? columnsOf(topic, leaving.signal).catch(() => []);
      if (!known.has(topic)) setTimeout(() => known.delete(topic), COLUMNS_FRESH_MS);
      known.set(topic, found);
      return found;
    }
    let made: Editor | undefined;
    import("./editor.js").then(
      ({ createEditor }) => {
        if (!host.current || leaving.signal.aborted) return;
        const catalog = { topics: () => latest.current.topics, columns };
        made = createEditor(host.current, { text: draftOf(user), catalog, changed, submit: () => latest.current.submit() });
        setEditor(made);
      },
      () => setError(new ApiError(0, "The editor could not be loaded", "Reload the page")),
    );
    return () => {
      leaving.abort();
      clearTimeout(timer.current);
      made?.destroy();
    };
  }, []);

  useEffect(() => {
    if (linked && linked !== written.current) replace(linked);
  }, [editor, linked]);

  return { host, editor, error, linked, replace, remember };
}
