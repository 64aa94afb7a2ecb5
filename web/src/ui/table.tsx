// A table that sorts, searches and shows one page of its rows.
import { type ComponentChildren as Children, Fragment } from "preact";
import { useState } from "preact/hooks";
import { count } from "../format";
import type { Long } from "../json";
import { setQuery, useRoute } from "../router";
import { Empty } from "./states";

const PAGE_ROWS = 50;
const collator = new Intl.Collator("en", { numeric: true });

/** `value` is sorted and searched, and shown unless there is `show`. `head` replaces the title. A phone leaves out a `minor` column. */
export type Column<T> = {
  title: string;
  head?: Children;
  value?: (row: T) => Long | null | undefined;
  show?: (row: T) => Children;
  class?: string;
  minor?: boolean;
};

export const minor = <T,>(column: Column<T>): Column<T> => ({ ...column, minor: true });
const classOf = <T,>(column: Column<T>) => (column.minor ? `${column.class ?? ""} minor` : column.class);

export function numbers<T>(title: string, value: (row: T) => Long | null | undefined, format = count): Column<T> {
  return { title, value, show: (row) => format(value(row)), class: "right" };
}

type Props<T> = {
  rows: T[];
  columns: Column<T>[];
  /** Keeps an open dialog with its row when rows move. */
  id: (row: T) => Long;
  empty?: Children;
  /** The label of the search field. Its text is in the URL, so a view can have only one. */
  search?: string;
  tools?: Children;
  below?: (row: T) => Children;
  /** A click anywhere on a row calls it. The row needs a link or button that does the same, for the keyboard. */
  open?: (row: T) => void;
};

/** A click on a control belongs to that, and one that selects text opens nothing. */
function isForRow(event: MouseEvent): boolean {
  const selection = getSelection();
  const selects = selection?.isCollapsed === false && selection.containsNode(event.currentTarget as Node, true);
  // The control may already have replaced the icon that was clicked, so only the path still leads to it.
  const isOnControl = event.composedPath().some((one) => one instanceof Element && one.matches("a, button, input, label, dialog"));
  return event.detail < 2 && !selects && !isOnControl;
}

export function Table<T>({ rows, columns, id, empty, search, tools, below, open }: Props<T>) {
  const { query } = useRoute();
  const [order, setOrder] = useState({ title: "", sign: 1 });
  const [wantedPage, setPage] = useState(0);
  const wanted = (search && query.search) || "";
  const text = (column: Column<T>, row: T) => String(column.value?.(row) ?? "").toLowerCase();
  const found = rows.filter(
    (row) => !wanted || columns.some((column) => column.class !== "right" && text(column, row).includes(wanted.toLowerCase())),
  );
  const sorted = columns.find((column) => column.value && column.title === order.title);
  if (sorted) found.sort((one, other) => order.sign * collator.compare(text(sorted, one), text(sorted, other)));
  const page = Math.min(wantedPage, Math.max(0, Math.ceil(found.length / PAGE_ROWS) - 1));

  function head(column: Column<T>) {
    const direction = order.sign > 0 ? "ascending" : "descending";
    const sort = () => setOrder({ title: column.title, sign: column === sorted ? -order.sign : 1 });
    return (
      <th key={column.title} class={classOf(column)} aria-sort={column === sorted ? direction : undefined}>
        {column.value ? (
          <button type="button" onClick={sort}>
            {column.title}
          </button>
        ) : (
          (column.head ?? column.title)
        )}
      </th>
    );
  }

  function line(row: T) {
    const details = below?.(row);
    return (
      <Fragment key={id(row)}>
        <tr class={open && "opens"} onClick={(event) => isForRow(event) && open?.(row)}>
          {columns.map((column) => (
            <td key={column.title} class={classOf(column)}>
              {(column.show ?? column.value)?.(row) ?? "–"}
            </td>
          ))}
        </tr>
        {details && (
          <tr class="details">
            <td colSpan={columns.length}>{details}</td>
          </tr>
        )}
      </Fragment>
    );
  }

  return (
    <>
      {search && (
        <div class="toolbar">
          <input
            type="search"
            aria-label={search}
            placeholder={search}
            value={wanted}
            onInput={(event) => setQuery({ search: event.currentTarget.value })}
          />
          {tools}
        </div>
      )}
      {found.length > 0 && (
        <div class="scrolls">
          <table>
            <thead>
              <tr>{columns.map(head)}</tr>
            </thead>
            <tbody>{found.slice(page * PAGE_ROWS, (page + 1) * PAGE_ROWS).map(line)}</tbody>
          </table>
        </div>
      )}
      {found.length === 0 && (rows.length ? <Empty title="Nothing matches">Try a shorter search.</Empty> : empty)}
      {found.length > PAGE_ROWS && <Pager page={page} total={found.length} setPage={setPage} />}
    </>
  );
}

function Pager({ page, total, setPage }: { page: number; total: number; setPage: (page: number) => void }) {
  const last = Math.min(total, (page + 1) * PAGE_ROWS);
  return (
    <div class="pager">
      <span>
        {count(page * PAGE_ROWS + 1)}–{count(last)} of {count(total)}
      </span>
      <button type="button" disabled={page === 0} onClick={() => setPage(page - 1)}>
        Previous
      </button>
      <button type="button" disabled={last === total} onClick={() => setPage(page + 1)}>
        Next
      </button>
    </div>
  );
}
