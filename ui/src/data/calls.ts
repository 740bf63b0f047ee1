/**
 * Metrics of the calls from one service to another, as shown in the overview, the traffic graph and the tables.
 * Each called version has its own row.
 */
import { CLIENTS, isService, NOT_FORWARDED } from "./call-names";
import { failedConnectionsByStep, hasOnlyFailedConnections, strayConnections, strayFailures } from "./gateway-clients";
import type { StepCounts, TrafficCall, TrafficReport, TrafficSubset } from "./observations";
import { isAllowable, isIntended } from "./refusal-reasons";

export interface CallRow {
  /** Stable identifier of the row, such as `api payments v2`. */
  key: string;
  source: string;
  destination: string;
  /** The called version or subset. Empty if the destination has only one. */
  subset: string;
  perSecond: number;
  /** Fractions of requests that failed and that were refused, from 0 to 1. */
  failed: number;
  refused: number;
  /** Fraction of requests with a 4xx status, excluding refusals. */
  clientErrors: number;
  /** The p95 latency in milliseconds, or 0 if it is unknown, as for TCP. */
  p95: number;
  isTcp: boolean;
  /** Throughput of the call. Not set on per-version rows. */
  bytesPerSecond?: number;
  statuses: Readonly<Record<string, number>>;
  /** Whether the refusals are caused by an explicit deny intention. */
  isIntended?: boolean;
  /** Whether the call is refused because no intention names the caller. */
  isAllowable?: boolean;
  /**
   * Set if the call had requests earlier but has none in this period. Holds the time of the last requests and their
   * mean rate.
   */
  stopped?: { atMillis: number; perSecond: number };
}

/** Returns a row for a call with no requests. */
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

/** Returns the calls between services and the calls from outside clients to gateways. */
export const allCalls = (report: TrafficReport | undefined) => [...(report?.Clients ?? []), ...(report?.Calls ?? [])];

/**
 * Returns the rows of a report, sorted by error severity and then by rate. Earlier calls that appear only in
 * `history` are included as stopped.
 */
export function callRows(report: TrafficReport, history?: TrafficReport): CallRow[] {
  const seconds = report.Steps * report.StepSeconds || 1;
  return [
    ...allCalls(report).flatMap((call) => rowsOf(call, seconds)),
    ...(history ? stoppedRows(report, history) : []),
  ].sort(byTrouble);
}

/** Returns a row that aggregates all versions of a call. */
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
    // If every connection failed before its first request, the protocol is unknown.
    isTcp: call.UsesHTTP === false && !hasOnlyFailedConnections(call),
    statuses: call.Statuses ?? {},
    isIntended: isIntended(call),
    isAllowable: isAllowable(call),
  };
}

function rowsOf(call: TrafficCall, seconds: number): CallRow[] {
  const total = totalRow(call);
  if (call.Subsets.length === 0) return [{ ...total, bytesPerSecond: call.BytesPerSecond }];
  // Derive the measurement period from the reported rate, because the period can be shorter than the window.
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
    // Omit calls that started after this period. Keep long-lived connections, which have bytes but no requests in
    // the history.
    return last < 0 && call.Requests > 0 ? [] : [{ ...row, isTcp: totalRow(call).isTcp, stopped }];
  });
}

/**
 * Returns the label for a stopped call. TCP calls are "idle", because only new connections are counted and existing
 * ones may still be open.
 */
export const stoppedWord = (row: CallRow) => (row.isTcp ? "idle" : "stopped");

/**
 * Returns the rate used for sorting. A stopped call uses its earlier rate, so that a formerly busy call stays
 * visible in truncated lists.
 */
export const rankedRate = (row: CallRow) => (row.stopped ?? row).perSecond;

export function callKey(source: string, destination: string, subset = ""): string {
  return `${source} ${destination} ${subset}`.trimEnd();
}

export const hasRefusals = (row: CallRow) => row.refused > 0.005;
/** Returns whether the call is refused by an explicit deny, which is not treated as a problem. */
export const isDenied = (row: CallRow) => hasRefusals(row) && row.isIntended;
/** Returns whether the call is refused for a reason other than an explicit deny. */
export const isRefused = (row: CallRow) => hasRefusals(row) && !row.isIntended;

/**
 * Returns whether at least half of the responses are 4xx. Requests that match no route are exempt, because 4xx is
 * expected for them.
 */
export const isMostly4xx = (row: CallRow) => row.clientErrors >= 0.5 && row.destination !== NOT_FORWARDED;

/** Returns whether at least 1 % of the requests fail. Lower failure rates are considered normal. */
export const isFailing = (row: CallRow) => row.failed >= 0.01;

const trouble = (row: CallRow) => (isRefused(row) ? 3 : isFailing(row) ? 2 : isMostly4xx(row) ? 1 : 0);

function byTrouble(a: CallRow, b: CallRow): number {
  const isOther = (row: CallRow) => (isService(row.source) || isService(row.destination) ? 0 : 1);
  return (
    isOther(a) - isOther(b) || trouble(b) - trouble(a) || rankedRate(b) - rankedRate(a) || a.key.localeCompare(b.key)
  );
}

/**
 * Returns the time series of each row, by row key. Steps carry no reasons, so the totals of `report` and `latest`
 * determine whether refusals count as explicit denials.
 */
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

/** Sums the requests, failures and refusals of several series, step by step. */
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

/**
 * Returns the number of parallel lines ("threads") drawn for a call. The busiest call gets 5, and each halving of
 * the rate removes one, down to 1. A call without traffic gets 0.
 */
export function threadCount(perSecond: number, busiest: number): number {
  if (perSecond <= 0) return 0;
  return Math.max(1, 5 - Math.ceil(Math.log2(busiest / perSecond) - 0.1));
}
