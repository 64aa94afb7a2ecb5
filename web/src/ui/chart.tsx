import { useLayoutEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import { Card } from "./layout";
import { Empty } from "./states";

/** A canvas cannot use the variables of the theme, so these colours suit both light and dark. */
export const COLOURS = ["#6e6ee6", "#12a594", "#e8930c", "#e5488a", "#2f9bf0", "#8b93a7"];
const AXIS = { stroke: "#80889b", font: "11px Inter, sans-serif", ticks: { show: false }, grid: { stroke: "#80889b26", width: 1 } };
const HEIGHT = 170;

/** `anyRange`: the values may be negative or small, and the times may span more than an hour. */
type Props = {
  title: string;
  times: number[];
  lines: Record<string, (number | null)[]>;
  format: (value?: number | null) => string;
  anyRange?: boolean;
};

const clock = (seconds: number, exact: boolean) => new Date(1000 * seconds).toTimeString().slice(0, exact ? 8 : 5);

export function Swatch({ index }: { index: number }) {
  return <i class="swatch" style={{ background: COLOURS[index] }} />;
}

/** The legend has the values under the pointer, or the newest. */
export function Chart({ title, times, lines, format, anyRange }: Props) {
  const place = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot | null>(null);
  const [pointed, setPointed] = useState<number | null>(null);
  const series = times.length > 1 ? Object.keys(lines).length : 0;

  useLayoutEffect(() => {
    const element = place.current;
    if (!element) return;
    const options: uPlot.Options = {
      width: element.clientWidth,
      height: HEIGHT,
      legend: { show: false },
      cursor: { y: false, drag: { x: false } },
      scales: anyRange ? {} : { y: { range: (_plot, _low, high) => [0, Math.max(4, 1.15 * high)] } },
      series: [{}, ...COLOURS.slice(0, series).map((colour) => ({ stroke: colour, fill: `${colour}18`, width: 2, points: { size: 4 } }))],
      axes: [
        {
          ...AXIS,
          size: anyRange ? 44 : 28,
          space: 80,
          grid: { show: false },
          ...(anyRange ? {} : { values: (_plot, ticks, _axis, _space, step) => ticks.map((tick) => clock(tick, step < 60)) }),
        },
        { ...AXIS, size: 70, values: (_plot, ticks) => ticks.map((tick) => format(tick)) },
      ],
      hooks: { setCursor: [({ cursor }) => setPointed(cursor.idx ?? null)] },
    };
    const created = new uPlot(options, [], element);
    const observer = new ResizeObserver(() => created.setSize({ width: element.clientWidth, height: HEIGHT }));
    observer.observe(element);
    plot.current = created;
    return () => {
      observer.disconnect();
      created.destroy();
      plot.current = null;
    };
  }, [series, format]);
  useLayoutEffect(() => plot.current?.setData([times, ...Object.values(lines)]), [times, lines]);

  const legend = Object.entries(lines).map(([name, values], index) => (
    <small key={name} class="muted legend">
      <Swatch index={index} />
      {name} <b>{format(values.at(pointed ?? -1))}</b>
    </small>
  ));
  return (
    <Card title={title} actions={legend}>
      {series ? (
        <div class="chart" ref={place} role="img" aria-label={anyRange ? title : `${title} over the last hour`} />
      ) : (
        <Empty title="No samples yet">Nodes take one every 10 seconds.</Empty>
      )}
    </Card>
  );
}
