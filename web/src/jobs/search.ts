// The jobs of a share group, and the hook that finds a page of them.
import { useEffect, useState } from "preact/hooks";
import { apiUrl, asApiError, CHANGED, REFRESH_MS, type Resource, request } from "../api";
import type { Long } from "../json";
import type { Place, Row } from "../records/search";
import { withQuery } from "../router";
import { queueLink } from "./links";

const PAGE_ROWS = 25;
/** A search that has found nothing goes on by itself until it has read so many jobs. */
const SEARCH_JOBS_MAX = 100_000;
/** A search rests so many times as long as it has taken. */
const REST_FACTOR = 10;

export type State = "running" | "retrying" | "delayed" | "waiting" | "dying" | "dead";
/** `blocked_by`: the offset of the job that holds its key. `letter`: the place of its dead letter. */
export type Facts = Place & {
  state: State;
  attempt: number | null;
  attempts_max: number | null;
  due_ms: Long | null;
  exception: string | null;
  traceback: string | null;
  worker: string | null;
  since_ms: Long | null;
  blocked_by: Long | null;
  letter: Place | null;
  /** False if its worker has only fetched it, and null if the worker does not tell. */
  has_begun: boolean | null;
};
export type Job = Row & Facts;
export type Filter = { group: string } & Partial<
  Record<"state" | "search" | "key" | "exception" | "topic", string> & Record<"partition" | "offset", Long>
>;
/** `failed`: tasks that have ended with the exception, and have no dead letter. */
export type Failure = {
  exception: string;
  example: string;
  states: Partial<Record<State, number>>;
  failed: number;
  last_failed: (Place & { time_ms: Long; reason: string }) | null;
};
/** `hidden`: what the user may not read. `rarer_failures`: so many kinds are left out of `failures`. */
export type Summary = {
  topics: string[];
  states: Record<State, number | null>;
  failures: Failure[];
  hidden: string[];
  failed: number;
  advice: string | null;
  rarer_failures: number;
};
/** `searched`: the jobs that were read for this page. */
type Found = { jobs: Job[]; next: string | null; searched: number; stopped_early: boolean };

export const placeOf = ({ topic, partition, offset }: Place): Place => ({ topic, partition, offset });
export const nameOf = ({ topic, partition, offset }: Place) => `${topic}:${partition}:${offset}`;
/** Actions name a dead job by its letter. */
export const idOf = (job: Facts) => nameOf(job.letter ?? job);
export const attemptOf = ({ attempt, attempts_max }: Facts) => (attempts_max ? `${attempt} of ${attempts_max}` : attempt);
export const jobLink = (group: string, place: Place) => withQuery(queueLink(group, "all"), { ...placeOf(place), open: nameOf(place) });

/** The page that begins at `start`. It stands still while a dialog is open, which would otherwise vanish with its row. */
export function useJobs(filter: Filter, start?: string): Resource<Found> & { searching?: boolean } {
  const [state, setState] = useState<Resource<Found> & { searching?: boolean }>({});
  useEffect(() => {
    let newest = 0;
    let timer = 0;
    const isHeld = () => document.hidden || document.querySelector("dialog[open]");
    async function search(own: number, isRefresh: boolean): Promise<Found> {
      let data = await request<Found>(apiUrl("jobs", { ...filter, start, limit: PAGE_ROWS }));
      const isSearch = filter.search || filter.key || filter.offset;
      while (own === newest && isSearch && data.next && !data.jobs.length && data.searched < SEARCH_JOBS_MAX) {
        if (!isRefresh) setState({ data, searching: true });
        const more: Found = await request(apiUrl("jobs", { ...filter, start: data.next, limit: PAGE_ROWS }));
        data = { ...more, searched: data.searched + more.searched };
      }
      return data;
    }
    async function load(isRefresh: boolean) {
      const own = ++newest;
      const started = performance.now();
      const isWanted = () => own === newest && !(isRefresh && isHeld());
      clearTimeout(timer);
      if (isWanted())
        await search(own, isRefresh).then(
          (data) => isWanted() && setState({ data }),
          (error) => isWanted() && setState(({ data }) => ({ data, error: asApiError(error) })),
        );
      if (own === newest) timer = setTimeout(() => load(true), Math.max(REFRESH_MS, REST_FACTOR * (performance.now() - started)));
    }
    const reload = () => load(false);
    setState({});
    reload();
    addEventListener(CHANGED, reload);
    return () => {
      newest += 1;
      clearTimeout(timer);
      removeEventListener(CHANGED, reload);
    };
  }, [apiUrl("jobs", { ...filter, start })]);
  return state;
}
