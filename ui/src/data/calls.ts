/**
 * Calls between services as the overview, the traffic graph and the tables show them: one row for each version that is
 * called.
 */
import type { StepCounts, TrafficCall, TrafficReport, TrafficSubset } from "./observations";

export interface CallRow {
  /** Stable, such as `api payments v2`. */
  key: string;
  source: string;
  destination: string;
  /** Version or subset; empty: there is only one. */
  subset: string;
  perSecond: number;
  /** Shares of the requests, 0 to 1. */
  failed: number;
  refused: number;
  p50: number;
  p95: number;
  reasons: Readonly<Record<string, number>>;
}

/** Sources and destinations that are no services. */
const isNamed = (name: string) => name !== "" && name !== "hidden";

/** Rows of a report, trouble first, then the busiest. */
export function callRows(report: TrafficReport): CallRow[] {
  const seconds = report.Steps * report.StepSeconds || 1;
  return report.Calls.flatMap((call) => rowsOf(call, seconds)).sort(byTrouble);
}

function rowsOf(call: TrafficCall, seconds: number): CallRow[] {
  const base = { source: call.Source, destination: call.Destination, reasons: call.Reasons };
  const refused = call.Refusals / Math.max(1, call.Requests, call.Refusals);
  if (call.Subsets.length === 0) {
    const failed = call.Failures / (call.Requests || 1);
    const key = callKey(call.Source, call.Destination);
    return [{ ...base, key, subset: "", perSecond: call.PerSecond, failed, refused, p50: call.P50Millis, p95: call.P95Millis }];
  }
  // The agent's rate is about the time in which it has counted, which is shorter than the window.
  const countedSeconds = call.Requests > 0 && call.PerSecond > 0 ? call.Requests / call.PerSecond : seconds;
  const ofSubset = (subset: TrafficSubset): CallRow => ({
    ...base,
    key: callKey(call.Source, call.Destination, subset.Subset),
    subset: subset.Subset,
    perSecond: subset.Requests / countedSeconds,
    failed: subset.Failures / (subset.Requests || 1),
    refused,
    p50: subset.P50Millis,
    p95: subset.P95Millis,
  });
  return call.Subsets.map(ofSubset);
}

export function callKey(source: string, destination: string, subset = ""): string {
  return `${source} ${destination} ${subset}`.trimEnd();
}

export const isRefused = (row: CallRow) => row.refused > 0.005;

/** Whether an intention for the two services would lift these refusals. `intention.denied` is what the caller's proxy notices. */
export function isAllowable(reasons: Readonly<Record<string, number>>): boolean {
  return ["intention.default_deny", "intention.deny", "intention.denied"].some((reason) => reason in reasons);
}

/** Below 1 %, failures are normal. */
export const isFailing = (row: CallRow) => row.failed >= 0.01;

const trouble = (row: CallRow) => (isRefused(row) ? 2 : isFailing(row) ? 1 : 0);

function byTrouble(a: CallRow, b: CallRow): number {
  const isOther = (row: CallRow) => (isNamed(row.source) || isNamed(row.destination) ? 0 : 1);
  return isOther(a) - isOther(b) || trouble(b) - trouble(a) || b.perSecond - a.perSecond || a.key.localeCompare(b.key);
}

/** Series of all steps by the keys of the rows. */
export function seriesByCall(report: TrafficReport): Map<string, readonly StepCounts[]> {
  const series = new Map<string, readonly StepCounts[]>();
  for (const call of report.Calls) {
    if (call.Subsets.length === 0) series.set(callKey(call.Source, call.Destination), call.Series);
    for (const subset of call.Subsets) series.set(callKey(call.Source, call.Destination, subset.Subset), subset.Series);
  }
  return series;
}

/** Number of threads of a call, 1 to 5: one less for each halving of the busiest rate. */
export function threadCount(perSecond: number, busiest: number): number {
  if (perSecond <= 0) return 0;
  return Math.max(1, 5 - Math.ceil(Math.log2(busiest / perSecond) - 0.1));
}
