/**
 * Calls between services as the overview, the traffic graph and the tables show them: one row for each version that is
 * called.
 */
import { CLIENTS, isService, NOT_FORWARDED } from "./call-names";
import { failedConnectionsByStep, hasOnlyFailedConnections, strayConnections, strayFailures } from "./gateway-clients";
import type { StepCounts, TrafficCall, TrafficReport, TrafficSubset } from "./observations";
import { isAllowable, isIntended } from "./refusal-reasons";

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
  /** The share with a status of 400 to 499, without refusals. */
  clientErrors: number;
  /** 0: not known, as for TCP. */
  p95: number;
  isTcp: boolean;
  /** Missing in the row of a version. */
  bytesPerSecond?: number;
  statuses: Readonly<Record<string, number>>;
  /** Its refusals come from an explicit deny. */
  isIntended?: boolean;
  /** It lacks an intention. */
  isAllowable?: boolean;
  /** Set if the call had requests earlier, and has none in this minute: when they ended, and their mean rate. */
  stopped?: { atMillis: number; perSecond: number };
}

/** A call without requests. */
export function emptyRow(source: string, destination: string): CallRow {
  return {
    key: callKey(source, destination),
    source,
    destination,
    subset: "",
    perSecond: 0,
    failed: 0,
    refused: 0,
    clientErrors: 0,
    p95: 0,
    isTcp: false,
    statuses: {},
  };
}

/** Calls between services, and those of outside clients to gateways. */
export const allCalls = (report: TrafficReport | undefined) => [...(report?.Clients ?? []), ...(report?.Calls ?? [])];

/** Rows of a report, trouble first, then the busiest. Calls that only `history` has from an earlier time are stopped. */
export function callRows(report: TrafficReport, history?: TrafficReport): CallRow[] {
  const seconds = report.Steps * report.StepSeconds || 1;
  return [
    ...allCalls(report).flatMap((call) => rowsOf(call, seconds)),
    ...(history ? stoppedRows(report, history) : []),
  ].sort(byTrouble);
}

/** A call with all its versions together. */
export function totalRow(call: TrafficCall): CallRow {
  const requests = Math.max(1, call.Requests, call.Refusals);
  return {
    ...emptyRow(call.Source, call.Destination),
    perSecond: call.PerSecond,
    failed: (call.Failures - strayFailures(call)) / requests,
    refused: call.Refusals / requests,
    clientErrors:
      (call.ClientErrors ?? 0) / Math.max(1, requests - strayConnections(call.FailedConnections ?? 0, call.Requests)),
    p95: call.UsesHTTP === false ? 0 : call.P95Millis,
    // The protocol of a connection that fails at once is not known.
    isTcp: call.UsesHTTP === false && !hasOnlyFailedConnections(call),
    statuses: call.Statuses ?? {},
    isIntended: isIntended(call),
    isAllowable: isAllowable(call),
  };
}

function rowsOf(call: TrafficCall, seconds: number): CallRow[] {
  const total = totalRow(call);
  if (call.Subsets.length === 0) return [{ ...total, bytesPerSecond: call.BytesPerSecond }];
  // The agent's rate is about the time in which it has counted, which is shorter than the window.
  const countedSeconds = call.Requests > 0 && call.PerSecond > 0 ? call.Requests / call.PerSecond : seconds;
  const ofSubset = (subset: TrafficSubset): CallRow => ({
    ...total,
    key: callKey(call.Source, call.Destination, subset.Subset),
    subset: subset.Subset,
    perSecond: subset.Requests / countedSeconds,
    failed: subset.Failures / (subset.Requests || 1),
    clientErrors: subset.ClientErrors === undefined ? total.clientErrors : subset.ClientErrors / (subset.Requests || 1),
    p95: subset.P95Millis,
    statuses: subset.Statuses ?? {},
  });
  return call.Subsets.map(ofSubset);
}

function stoppedRows(report: TrafficReport, history: TrafficReport): CallRow[] {
  const running = new Set(allCalls(report).map((call) => callKey(call.Source, call.Destination)));
  const stepMillis = history.StepSeconds * 1_000;
  const earlierSteps = Math.max(0, Math.floor((report.FromMillis - history.FromMillis) / stepMillis));
  return allCalls(history).flatMap((call) => {
    const row = emptyRow(call.Source, call.Destination);
    const reachedNoService = call.Destination === NOT_FORWARDED || hasOnlyFailedConnections(call);
    if (running.has(row.key) || reachedNoService || call.Destination === "") return [];
    const last = call.Series.slice(0, earlierSteps)
      .map(([requests]) => requests > 0)
      .lastIndexOf(true);
    const stopped = { atMillis: history.FromMillis + (last + 1) * stepMillis, perSecond: call.PerSecond };
    // A connection that is older than the history has bytes, but no requests.
    return last < 0 && call.Requests > 0 ? [] : [{ ...row, isTcp: totalRow(call).isTcp, stopped }];
  });
}

/** Only new TCP connections are counted, so such a call may still have open ones. */
export const stoppedWord = (row: CallRow) => (row.isTcp ? "idle" : "stopped");

/** The rate by which calls are ranked. A busy call that has stopped must not fall off the end of a list. */
export const rankedRate = (row: CallRow) => (row.stopped ?? row).perSecond;

export function callKey(source: string, destination: string, subset = ""): string {
  return `${source} ${destination} ${subset}`.trimEnd();
}

export const hasRefusals = (row: CallRow) => row.refused > 0.005;
/** Refused by an explicit deny, which is no trouble. */
export const isDenied = (row: CallRow) => hasRefusals(row) && row.isIntended;
/** Refused for any other reason. */
export const isRefused = (row: CallRow) => hasRefusals(row) && !row.isIntended;

/** Some 4xx responses are normal, and so are any number of them among the requests that match no route. */
export const isMostly4xx = (row: CallRow) => row.clientErrors >= 0.5 && row.destination !== NOT_FORWARDED;

/** Below 1 %, failures are normal. */
export const isFailing = (row: CallRow) => row.failed >= 0.01;

const trouble = (row: CallRow) => (isRefused(row) ? 3 : isFailing(row) ? 2 : isMostly4xx(row) ? 1 : 0);

function byTrouble(a: CallRow, b: CallRow): number {
  const isOther = (row: CallRow) => (isService(row.source) || isService(row.destination) ? 0 : 1);
  return (
    isOther(a) - isOther(b) || trouble(b) - trouble(a) || rankedRate(b) - rankedRate(a) || a.key.localeCompare(b.key)
  );
}

/** Series of all steps by the keys of the rows. Steps have no reasons, so those of the `latest` minute tell whether refusals are intended. */
export function seriesByCall(report: TrafficReport, latest?: TrafficReport): Map<string, readonly StepCounts[]> {
  const series = new Map<string, readonly StepCounts[]>();
  const denied = new Set(
    [...report.Calls, ...(latest?.Calls ?? [])]
      .filter(isIntended)
      .map((call) => callKey(call.Source, call.Destination)),
  );
  for (const call of allCalls(report)) {
    const key = callKey(call.Source, call.Destination);
    const withDenials = (steps: readonly StepCounts[]) =>
      denied.has(key)
        ? steps.map(([requests, failures, refusals]): StepCounts => [requests, failures, 0, refusals])
        : steps;
    series.set(key, withDenials(withoutStrayFailures(call, report)));
    for (const subset of call.Subsets)
      series.set(callKey(call.Source, call.Destination, subset.Subset), withDenials(subset.Series));
  }
  return series;
}

function withoutStrayFailures(call: TrafficCall, report: TrafficReport): readonly StepCounts[] {
  if (call.Source !== CLIENTS)
    return call.Failures > 0 && strayFailures(call) === call.Failures
      ? call.Series.map(([requests, , refusals]) => [requests, 0, refusals])
      : call.Series;
  const failed = failedConnectionsByStep(report, call.Destination);
  return call.Series.map(([requests, failures, refusals], step) => [
    requests,
    failures - strayConnections(failed[step] ?? 0, requests),
    refusals,
  ]);
}

/** Requests, failures and refusals of several calls together. */
export function sumOfSeries(all: readonly (readonly StepCounts[])[]): StepCounts[] {
  const sums: StepCounts[] = [];
  for (const series of all) {
    series.forEach(([requests, failures, refusals], step) => {
      const sum = sums[step] ?? [0, 0, 0];
      sums[step] = [sum[0] + requests, sum[1] + failures, sum[2] + refusals];
    });
  }
  return sums;
}

/** Number of threads of a call, 1 to 5: one less for each halving of the busiest rate. */
export function threadCount(perSecond: number, busiest: number): number {
  if (perSecond <= 0) return 0;
  return Math.max(1, 5 - Math.ceil(Math.log2(busiest / perSecond) - 0.1));
}
