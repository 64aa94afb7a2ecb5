// Numbers and times as text. A missing value is a dash.
import type { Long } from "./json";

const NONE = "–";
const whole = new Intl.NumberFormat("en");
const short = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });

function scaled(units: [string, number][]) {
  return (value?: Long | null): string => {
    if (value == null) return NONE;
    const [name, size] = units.findLast(([, size], index) => index === 0 || Number(value) >= size) ?? ["", 1];
    return short.format(Number(value) / size) + name;
  };
}

export const count = (value?: Long | null) => (value == null ? NONE : whole.format(typeof value === "string" ? BigInt(value) : value));
export const counted = (value: number, noun: string) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;
export const compact = scaled(["", "k", "M", "G"].map((name, power) => [name, 1000 ** power]));
export const bytes = scaled([" B", " kB", " MB", " GB", " TB"].map((name, power) => [name, 1000 ** power]));
export const rate = (value?: number | null) => (value == null ? NONE : `${bytes(value)}/s`);
export const micros = scaled([" µs", " ms", " s"].map((name, power) => [name, 1000 ** power]));
export const millis = scaled(Object.entries({ " ms": 1, " s": 1000, " min": 60_000, " h": 3_600_000, " d": 86_400_000 }));
export const sum = (values: (Long | null)[]) => values.reduce<number>((total, value) => total + Number(value), 0);
export const sentence = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);

/** In the browser's time zone. */
export function moment(timeMs: Long): string {
  const date = new Date(Number(timeMs));
  if (Number(timeMs) < 0) return NONE;
  if (!(date.getFullYear() < 10_000)) return String(timeMs);
  return new Date(date.getTime() - 60_000 * date.getTimezoneOffset()).toISOString().slice(0, 23).replace("T", " ");
}

export const second = (timeMs: Long) => moment(timeMs).slice(0, 19);

/** As in "in 5 min" or "20 s ago". */
export function fromNow(timeMs: Long): string {
  const seconds = Math.round((Number(timeMs) - Date.now()) / 1000);
  if (seconds === 0) return "now";
  const span = millis(1000 * Math.abs(seconds)).replace(/\d+\.\d+/, (number) => String(Math.round(Number(number))));
  return seconds > 0 ? `in ${span}` : `${span} ago`;
}
