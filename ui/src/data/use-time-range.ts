import { withQuery } from "../core/paths";
import { address } from "../core/router";
import { parseRange, type TimeRange } from "./time-range";

/** Returns the time range of the current URL. */
export const useTimeRange = (): TimeRange => parseRange(address.value.query, Date.now());

/** Adds the current time range to the URL of another screen, so that following a link keeps the time. */
export function inRange(href: string): string {
  const { range, until, at } = Object.fromEntries(address.value.query);
  return withQuery(href, { range, until, at });
}
