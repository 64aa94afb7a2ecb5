import { ChartColumn, Download } from "lucide-preact";
import { useState } from "preact/hooks";
import { counted, millis } from "../format";
import { Code } from "../ui/code";
import { Card } from "../ui/layout";
import { Empty, Notice } from "../ui/states";
import { type Column, Table } from "../ui/table";
import { save, toCsv, toJsonLines } from "./export";
import { ResultChart } from "./plot";
import { type Cell, isNumeric, type Result } from "./query";

const PREVIEW_CHARACTERS = 100;

type Row = { number: number; cells: Cell[] };

function Value({ cell }: { cell: Cell }) {
  const [whole, setWhole] = useState(false);
  if (cell === null) return <i class="muted null">NULL</i>;
  if (cell.length <= PREVIEW_CHARACTERS) return <code>{cell}</code>;
  if (whole) return <Code text={cell} />;
  return (
    <>
      <code>{cell.slice(0, PREVIEW_CHARACTERS)}</code>{" "}
      <button type="button" class="link" onClick={() => setWhole(true)}>
        … show all
      </button>
    </>
  );
}

/** The table does not sort: the query does, and it may have more rows than these. */
export function Results(result: Result) {
  const { columns, rows, cut, warnings, elapsed_ms } = result;
  const [charted, setCharted] = useState(false);
  const shown = columns.map(
    (column, index): Column<Row> => ({
      title: column.name,
      show: (row) => <Value cell={row.cells[index] ?? null} />,
      class: isNumeric(column) ? "right" : "text",
    }),
  );
  const actions = (
    <>
      <span class="muted">
        {counted(rows.length, "row")} in {millis(elapsed_ms)}
      </span>
      <button type="button" aria-pressed={charted} onClick={() => setCharted(!charted)}>
        <ChartColumn />
        Chart
      </button>
      <button type="button" title="For spreadsheets" onClick={() => save(result, "csv", toCsv(result))}>
        <Download />
        CSV
      </button>
      <button type="button" title="For programs" onClick={() => save(result, "jsonl", toJsonLines(result))}>
        <Download />
        JSON Lines
      </button>
    </>
  );
  return (
    <>
      {cut && (
        <Notice tone="warn" title={cut}>
          The chart and the export have only these, too. Aggregate or filter, or get all rows with chronik sql.
        </Notice>
      )}
      {warnings.map((warning) => (
        <Notice key={warning} tone="warn" title={warning} />
      ))}
      <Card title="Result" actions={actions}>
        {charted && <ResultChart {...result} />}
        <div class="result">
          <Table rows={rows.map((cells, number) => ({ number, cells }))} columns={shown} id={(row) => row.number} empty={<Empty title="No rows" />} />
        </div>
      </Card>
    </>
  );
}
