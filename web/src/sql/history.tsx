// The queries of a user that this browser keeps: those that were run, and for each tab the one that is being written.
import { useState } from "preact/hooks";
import { Card } from "../ui/layout";

const QUERIES_MAX = 50;
const KEPT_CHARACTERS_MAX = 500_000;

/** A browser may refuse to store, or be full. The page then works without. */
function attempt<T>(action: () => T): T | undefined {
  try {
    return action();
  } catch {
    return undefined;
  }
}

export const draftOf = (user: string) => attempt(() => sessionStorage.getItem(`sql draft ${user}`)) ?? "";
export const keepDraft = (user: string, query: string) => attempt(() => sessionStorage.setItem(`sql draft ${user}`, query));

export function useHistory(user: string) {
  const key = `sql history ${user}`;
  function stored(): string[] {
    const found: unknown = attempt(() => JSON.parse(localStorage.getItem(key) ?? "[]"));
    return Array.isArray(found) ? found.filter((query) => typeof query === "string") : [];
  }
  const [queries, setQueries] = useState(stored);
  function store(next: string[]) {
    attempt(() => localStorage.setItem(key, JSON.stringify(next)));
    setQueries(next);
  }
  /** It reads the storage again, because another tab may have added to it. */
  function add(query: string) {
    if (!query.trim()) return;
    const next = [...new Set([query, ...stored()])].slice(0, QUERIES_MAX);
    while (next.join("").length > KEPT_CHARACTERS_MAX) next.pop();
    store(next);
  }
  return { queries, add, clear: () => store([]) };
}

export function History({ queries, choose, clear }: { queries: string[]; choose: (query: string) => void; clear: () => void }) {
  if (!queries.length) return null;
  const action = (
    <button type="button" class="small" onClick={clear}>
      Clear
    </button>
  );
  return (
    <Card title="History" actions={action}>
      <ul class="history">
        {queries.map((query) => (
          <li key={query}>
            <button type="button" class="link" title={query} onClick={() => choose(query)}>
              <code>{query}</code>
            </button>
          </li>
        ))}
      </ul>
    </Card>
  );
}
