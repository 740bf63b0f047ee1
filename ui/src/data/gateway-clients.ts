/**
 * Filters out background connection failures at gateways. Port scanners cause such failures on every public
 * address, and they do not indicate an outage.
 */
import { NOT_FORWARDED } from "./call-names";
import type { TrafficCall, TrafficReport } from "./observations";

/** Minimum number of failed connections that is shown as a failure, even at a gateway with no other traffic. */
const FAILED_CONNECTIONS_MIN = 10;

/**
 * Returns the number of failed connections to ignore as noise. All are ignored unless they reach the minimum and
 * make up at least half of the traffic.
 */
export function strayConnections(failed: number, requests: number): number {
  return failed >= FAILED_CONNECTIONS_MIN && failed * 2 >= requests ? 0 : failed;
}

export const hasOnlyFailedConnections = (call: TrafficCall) =>
  call.Requests > 0 && call.FailedConnections === call.Requests;

/** Returns the number of a call's failures to ignore as noise, such as those from port scanners. */
export function strayFailures(call: TrafficCall): number {
  // Older agents count the 404 response to a request that matches no route as a failure.
  if (call.Destination === NOT_FORWARDED && !call.UsesHTTP)
    return Math.min(call.Failures, call.Reasons["gateway.no_route"] ?? 0);
  return strayConnections(call.FailedConnections ?? 0, call.Requests);
}

/**
 * Returns a gateway's failed connections per step, computed as the failures of its clients minus the failures of
 * its upstream calls.
 */
export function failedConnectionsByStep(report: TrafficReport, gateway: string): number[] {
  const clients = report.Clients?.find(({ Destination }) => Destination === gateway);
  if (!clients?.FailedConnections) return [];
  const calls = report.Calls.filter(({ Source }) => Source === gateway);
  return clients.Series.map(([, failures], step) =>
    Math.max(0, failures - calls.reduce((sum, { Series }) => sum + (Series[step]?.[1] ?? 0), 0)),
  );
}
