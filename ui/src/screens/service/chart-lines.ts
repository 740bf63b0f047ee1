/** Chart lines for the rate, errors and latency of a service's incoming traffic. */
import type { ChartLine } from "../../components/time-chart";
import { allCalls, sumOfSeries, totalRow } from "../../data/calls";
import type { ReceivedStep, TrafficReport } from "../../data/observations";
import { isIntended } from "../../data/refusal-reasons";

export interface ServiceLines {
  isTcp: boolean;
  /** Requests or connections per second. */
  rate: ChartLine[];
  /** Errors as a percentage of requests. */
  errors: ChartLine[];
  /** Latency in milliseconds. Empty for non-HTTP services and when an older server does not report it. */
  latency: ChartLine[];
}

/**
 * Interval at which agents report. A step that ended within this time is incomplete and would look like a drop in
 * traffic.
 */
const REPORT_MILLIS = 5_000;

/** Returns the chart lines of a service, or `undefined` if it has received no traffic. */
export function serviceLines(report: TrafficReport, service: string): ServiceLines | undefined {
  const calls = allCalls(report).filter(({ Destination }) => Destination === service);
  if (calls.length === 0) return undefined;
  const received =
    report.Received ??
    sumOfSeries(calls.map(({ Series }) => Series)).map(([Requests, Failures, Refusals]): ReceivedStep => ({
      Requests,
      Failures,
      Refusals,
    }));
  const steps = received.slice(
    0,
    Math.floor((report.UntilMillis - REPORT_MILLIS - report.FromMillis) / (report.StepSeconds * 1_000)),
  );
  const shares = (part: (step: ReceivedStep) => number) =>
    steps.map((step) => (step.Requests > 0 ? 100 * Math.min(1, part(step) / step.Requests) : null));
  const isTcp = calls.every((call) => totalRow(call).isTcp);
  const hasHttp = report.Received !== undefined && !isTcp;
  const refused = calls.filter(({ Refusals }) => Refusals > 0);

  const errors: ChartLine[] = [
    {
      name: "failed",
      look: "failed",
      values: shares(({ Failures, FailedConnections = 0 }) => Failures - FailedConnections),
    },
  ];
  if (hasHttp) errors.push({ name: "4xx", look: "warning", values: shares(({ ClientErrors = 0 }) => ClientErrors) });
  if (refused.length > 0)
    errors.push({
      name: refused.every(isIntended) ? "denied" : "refused",
      look: "upper",
      values: shares(({ Refusals }) => Refusals),
    });
  if (steps.some((step) => step.FailedConnections))
    errors.push({
      name: "failed connections",
      look: "lower",
      values: shares(({ FailedConnections = 0 }) => FailedConnections),
    });
  const latency: ChartLine[] = [
    { name: "p50", look: "lower", values: steps.map((step) => step.P50Millis ?? null) },
    { name: "p95", look: "main", values: steps.map((step) => step.P95Millis ?? null) },
    { name: "p99", look: "upper", values: steps.map((step) => step.P99Millis ?? null) },
  ];
  const rate: ChartLine = {
    name: isTcp ? "connections" : "requests",
    look: "main",
    values: steps.map(({ Requests }) => Requests / report.StepSeconds),
  };
  return { isTcp, rate: [rate], errors, latency: hasHttp ? latency : [] };
}
