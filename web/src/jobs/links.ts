// The addresses of queues and schedules. Those below #/groups, which earlier releases used, show the same pages.
import { link } from "../router";

export const SCHEDULE_PREFIX = "schedule.";

/** The name of the schedule whose runs are the jobs of `group`, or "". */
export const scheduleOf = (group: string) => (group.startsWith(SCHEDULE_PREFIX) ? group.slice(SCHEDULE_PREFIX.length) : "");

export function queueLink(group: string, ...tab: string[]): string {
  const schedule = scheduleOf(group);
  return schedule ? link("schedules", schedule, ...tab) : link("jobs", group, ...tab);
}
