// The chart of a result. The first column is the axis, and the other numeric ones are its series: lines over a time, otherwise bars.
import { useMemo } from "preact/hooks";
import { count } from "../format";
import { Chart, COLOURS, Swatch } from "../ui/chart";
import { Empty } from "../ui/states";
import { type Cell, isNumeric, isTime, type Result } from "./query";

const BARS_MAX = 30;
const rounded = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 4 });
const format = (value?: number | null) => (value == null ? "–" : rounded.format(value));

type Series = { name: string; index: number }[];

function numberOf(cell?: Cell): number | null {
  return cell != null && Number.isFinite(Number(cell)) ? Number(cell) : null;
}

/** From DuckDB's text. One without a zone is drawn as it is written. */
function secondsOf(cell?: Cell): number {
  const [day, time = "00:00:00"] = (cell ?? "").split(" ");
  return Date.parse(`${day}T${time.replace(/[+-]\d\d$/, "$&:00")}`) / 1000;
}

function Bars({ rows, series }: { rows: Cell[][]; series: Series }) {
  const shown = rows.slice(0, BARS_MAX);
  const values = shown.flatMap((row) => series.map(({ index }) => numberOf(row[index]) ?? 0));
  const low = Math.min(0, ...values);
  const range = Math.max(0, ...values) - low || 1;
  function bar(cell: Cell | undefined, colour: number) {
    const value = numberOf(cell) ?? 0;
    const place = { marginLeft: `${(100 * (Math.min(0, value) - low)) / range}%`, width: `${(100 * Math.abs(value)) / range}%` };
    return (
      <>
        <div>
          <div class="span" style={{ ...place, background: COLOURS[colour] }} />
        </div>
        <small>{cell ?? "NULL"}</small>
      </>
    );
  }
  return (
    <figure class="bars" aria-label="Bar chart">
      <figcaption class="muted">
        {series.map(({ name }, colour) => (
          <small key={name}>
            <Swatch index={colour} />
            {name}{" "}
          </small>
        ))}
        {rows.length > BARS_MAX && (
          <small>
            · the first {BARS_MAX} of {count(rows.length)} rows
          </small>
        )}
      </figcaption>
      {shown.map((row) =>
        series.map(({ index }, colour) => (
          <>
            <span>{colour === 0 && (row[0] ?? "NULL")}</span>
            {bar(row[index], colour)}
          </>
        )),
      )}
    </figure>
  );
}

export function ResultChart({ columns, rows }: Result) {
  return useMemo(() => {
    const [axis] = columns;
    const series = columns
      .flatMap((column, index) => (index > 0 && isNumeric(column) ? [{ name: column.name, index }] : []))
      .slice(0, COLOURS.length);
    if (!axis || !series.length || !rows.length)
      return <Empty title="Nothing to draw">Select a label or a time first, and then one or more numbers.</Empty>;
    const points = rows.map((row) => ({ time: secondsOf(row[0]), row })).sort((one, other) => one.time - other.time);
    if (!isTime(axis) || rows.length < 2 || points.some(({ time }) => Number.isNaN(time))) return <Bars rows={rows} series={series} />;
    const lines = Object.fromEntries(series.map(({ name, index }) => [name, points.map(({ row }) => numberOf(row[index]))]));
    return <Chart title={`By ${axis.name}`} times={points.map(({ time }) => time)} lines={lines} format={format} anyRange />;
  }, [columns, rows]);
}
