/** Failed connections of a gateway's clients. Port scanners cause some at every public address, which is no outage. */
import { NOT_FORWARDED } from "./call-names";
import type { TrafficCall, TrafficReport } from "./observations";

/** Fewer failed connections are never shown as failures, even at a gateway without other traffic. */
const FAILED_CONNECTIONS_MIN = 10;

/** The number of failed connections to leave out of the failures: all of them, unless they are many and at least half of the traffic. */
export function strayConnections(failed: number, requests: number): number {
  return failed >= FAILED_CONNECTIONS_MIN && failed * 2 >= requests ? 0 : failed;
}

export const hasOnlyFailedConnections = (call: TrafficCall) =>
  call.Requests > 0 && call.FailedConnections === call.Requests;

/** The failures of a call that stray clients have caused. */
export function strayFailures(call: TrafficCall): number {
  // Older agents count the 404 of a request without a route as a failure.
  if (call.Destination === NOT_FORWARDED && !call.UsesHTTP)
    return Math.min(call.Failures, call.Reasons["gateway.no_route"] ?? 0);
  return strayConnections(call.FailedConnections ?? 0, call.Requests);
}

/** A gateway's failed connections in each step: the failures of its clients, without those of its own calls. */
export function failedConnectionsByStep(report: TrafficReport, gateway: string): number[] {
  const clients = report.Clients?.find(({ Destination }) => Destination === gateway);
  if (!clients?.FailedConnections) return [];
  const calls = report.Calls.filter(({ Source }) => Source === gateway);
  return clients.Series.map(([, failures], step) =>
    Math.max(0, failures - calls.reduce((sum, { Series }) => sum + (Series[step]?.[1] ?? 0), 0)),
  );
}
