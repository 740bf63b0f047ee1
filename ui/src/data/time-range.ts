/**
 * The time range that graphs and charts show. It is stored in the URL: `range` is its length, `until` is its end,
 * and `at` selects one moment within it.
 */
import { clock, count, moment } from "../core/format";

export const MINUTE_MILLIS = 60_000;
export const DEFAULT_RANGE = "1m";
/** Agents send this much history to the servers. Earlier data is fetched from each agent on demand. */
export const LIVE_MILLIS = 15 * MINUTE_MILLIS;
const UNIT_MILLIS: Readonly<Record<string, number>> = { m: MINUTE_MILLIS, h: 60 * MINUTE_MILLIS };
/** Shortest interval between two reads of a long range, because each read queries all agents. */
const SLOW_REFRESH_MILLIS = 30_000;

export interface TimeRange {
  /** The length as it appears in the URL, such as `6h`. */
  name: string;
  millis: number;
  /** Length of the time axis. One minute has too few steps for a chart, so its axis shows 15 minutes. */
  axisMillis: number;
  /** End of the range, or `undefined` if the range follows the current time. */
  until: number | undefined;
  /** The selected moment. If it is set, graphs and tables show the step before it instead of the whole range. */
  at: number | undefined;
}

/** Parses the range of a URL. Malformed values and an end in the future fall back to the defaults. */
export function parseRange(query: URLSearchParams, now: number): TimeRange {
  const [name = DEFAULT_RANGE, amount = "1", unit = "m"] =
    /^([1-9]\d{0,3})([mh])$/.exec(query.get("range") ?? "") ?? [];
  const millis = Number(amount) * (UNIT_MILLIS[unit] ?? MINUTE_MILLIS);
  const time = (parameter: string, max: number) => {
    const value = Math.round(Number(query.get(parameter)));
    return value > 0 && value < max ? value : undefined;
  };
  return {
    name,
    millis,
    axisMillis: millis > MINUTE_MILLIS ? millis : LIVE_MILLIS,
    until: time("until", now),
    // The selected moment comes from the server's clock, which may be ahead of the browser's clock.
    at: time("at", 2 * now),
  };
}

/** One request for traffic data. */
export interface TrafficSpan {
  millis: number;
  until: number | undefined;
}

/** Returns the span that the graph and the figures of tables cover. `stepMillis` is the step of the time axis. */
export function figuresSpan({ millis, until, at }: TimeRange, stepMillis: number): TrafficSpan {
  return at === undefined ? { millis, until } : { millis: Math.max(MINUTE_MILLIS, stepMillis), until: at };
}

/** Returns the minimum interval between two reads of a span. The shortest spans follow every report of the agents. */
export const refreshMillis = (millis: number) =>
  millis > LIVE_MILLIS ? Math.max(SLOW_REFRESH_MILLIS, millis / 720) : millis > 5 * MINUTE_MILLIS ? 15_000 : 0;

/** Returns the end of the range after moving it by half of its axis, or `undefined` if it reaches the present. */
export function movedUntil({ axisMillis, until }: TimeRange, direction: 1 | -1, now: number): number | undefined {
  const moved = (until ?? now - (now % MINUTE_MILLIS)) + (direction * axisMillis) / 2;
  return moved < now - MINUTE_MILLIS ? moved : undefined;
}

/** Describes a length of time for use after "the", such as `minute`, `15 minutes` or `6 hours`. */
export function spanWords(millis: number): string {
  const minutes = Math.max(1, Math.round(millis / MINUTE_MILLIS));
  // Servers extend a range to whole steps, so 6 hours and 5 minutes are still called 6 hours.
  const isHours = minutes >= 60 && minutes % 60 <= minutes / 20;
  const text = isHours ? count(Math.floor(minutes / 60), "hour") : count(minutes, "minute");
  return text.replace(/^1 /, "");
}

/** Formats a time with seconds if it is today, and with the date otherwise. */
export function exactTime(millis: number, now = Date.now()): string {
  const text = moment(millis, now);
  return text === clock(millis) ? clock(millis, true) : text;
}

/** Describes a span for use after "the", such as `last 6 hours` or `minute before 03:10:00`. */
export function periodWords({ millis, until }: TrafficSpan): string {
  return until === undefined ? `last ${spanWords(millis)}` : `${spanWords(millis)} before ${exactTime(until)}`;
}
