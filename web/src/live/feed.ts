// Records from the WebSocket of the live feed. After a pause or a broken connection, it continues where it was.
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { type Long, parseExact } from "../json";
import type { Data, Offsets, Place, Row } from "../records/search";

const ROWS_MAX = 500;
const RETRY_MS = 1000;
export const PER_SECOND = 100;

type Value = { value?: string | null; value_base64?: string };
type Sent = Place & Value & { timestamp: Long; key?: string | null; key_base64?: string; headers: (Value & { name: string })[] };
type Message =
  | { type: "logged_in" }
  | { type: "error"; message: string; denied: boolean }
  | { type: "deleted"; topic: string; partition: number; from: number; to: number; position: Offsets }
  | { type: "records"; records: Sent[]; skipped: number; position: Offsets };
export type LiveRow = Row & Pick<Sent, "topic" | "headers"> & { number: number };
export type Subscription = { topics: string[]; from: string; filter: string };

function dataOf(text?: string | null, base64?: string): Data {
  if (base64 !== undefined) return { format: "base64", text: base64, size_bytes: atob(base64).length, cut: false };
  return { format: text == null ? "null" : "text", text: text ?? "null", size_bytes: new TextEncoder().encode(text ?? "").length, cut: false };
}

function openSocket(): WebSocket {
  const token = btoa(String.fromCharCode(...new TextEncoder().encode(sessionStorage.getItem("token") ?? "")));
  const offer = token ? [`chronik.token.${token.replaceAll("+", "-").replaceAll("/", "_").replaceAll("=", "")}`] : [];
  return new WebSocket(`${location.origin.replace("http", "ws")}/live`, ["chronik.live", ...offer]);
}

/** A component keeps its subscription. For another one, give it another key. */
export function useFeed(subscription: Subscription, paused: boolean, login?: object) {
  const [state, setState] = useState({ rows: [] as LiveRow[], shown: 0, skipped: 0, problem: "", gaps: {} as Offsets, denied: false });
  const [attempt, setAttempt] = useState(0);
  const kept = useRef<{ position?: Offsets; admitted?: boolean }>({}).current;
  useLayoutEffect(() => {
    if (paused) return;
    const socket = openSocket();
    const report = (problem: string, denied = false) => setState((old) => ({ ...old, problem, denied }));
    const subscribe = { type: "subscribe", ...subscription, from: kept.position ?? subscription.from, max_per_second: PER_SECOND };
    socket.onopen = () => {
      kept.admitted = true;
      socket.send(JSON.stringify(login ? { type: "login", ...login } : subscribe));
    };
    socket.onmessage = (event) => {
      const message = parseExact(event.data) as Message;
      if (message.type === "error") return report(message.message, message.denied);
      if (message.type === "logged_in") return socket.send(JSON.stringify(subscribe));
      kept.position = { ...kept.position, ...message.position };
      setState((old) => {
        if (message.type === "deleted")
          return { ...old, gaps: { ...old.gaps, [`${message.topic}-${message.partition}`]: `${message.from} to ${message.to - 1}` } };
        const added = message.records.map((one, index) => {
          return { ...one, number: old.shown + index, key: dataOf(one.key, one.key_base64), value: dataOf(one.value, one.value_base64) };
        });
        const rows = [...added.reverse(), ...old.rows].slice(0, ROWS_MAX);
        return { ...old, rows, shown: old.shown + added.length, skipped: old.skipped + message.skipped, problem: "", denied: false };
      });
    };
    socket.onclose = async (event) => {
      report(kept.admitted ? `Connecting again. ${event.reason}` : "No access, or the node does not respond");
      // A page does not see why a WebSocket was refused. The list of users has the same rules.
      if (!kept.admitted && (await fetch("/admin/users").catch(() => null))?.status === 401 && socket.onclose) {
        const token = prompt("Token of this cluster (admin.token):");
        if (token === null) return;
        sessionStorage.setItem("token", token);
      }
      setTimeout(() => socket.onclose && setAttempt(attempt + 1), RETRY_MS);
    };
    return () => {
      socket.onclose = null;
      socket.close();
    };
  }, [paused, login, attempt]);
  return state;
}
