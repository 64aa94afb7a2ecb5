// The charts of the overview. They count what succeeded; refused writes get a line of their own while there are any.
import { bytes, compact, micros, rate } from "../format";
import { Chart } from "../ui/chart";

type Series = (number | null)[];
export type History = { times: number[]; bytes_refused?: Series; refused_p99_us?: Series } & Record<
  "bytes_in" | "bytes_out" | "produce_p50_us" | "produce_p99_us" | "lag" | "disk_used_bytes",
  Series
>;

const ifAny = (name: string, values: Series = []) => (values.some(Boolean) ? { [name]: values } : {});

export function Charts({ times, ...history }: History) {
  const throughput = { written: history.bytes_in, sent: history.bytes_out, ...ifAny("refused", history.bytes_refused) };
  const latency = { p99: history.produce_p99_us, median: history.produce_p50_us, ...ifAny("refused, p99", history.refused_p99_us) };
  return (
    <div class="columns">
      <Chart title="Throughput" times={times} lines={throughput} format={rate} />
      <Chart title="Produce latency, slowest node" times={times} lines={latency} format={micros} />
      <Chart title="Consumer lag" times={times} lines={{ records: history.lag }} format={compact} />
      <Chart title="Disk, fullest node" times={times} lines={{ used: history.disk_used_bytes }} format={bytes} />
    </div>
  );
}
