/** Chart lines for the rate, errors and latency of a service's incoming traffic. */
import type { ChartLine } from "../../components/charts/time-chart";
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
/** An unfinished step is shown once it has this length, so that a chart with long steps still shows recent traffic. */
const UNFINISHED_SECONDS_MIN = 60;

/**
 * Returns the chart lines of a service, or `undefined` if it has received no traffic. `isLive` is true if the report
 * ends at the current time.
 */
export function serviceLines(report: TrafficReport, service: string, isLive = true): ServiceLines | undefined {
  const calls = allCalls(report).filter(({ Destination }) => Destination === service);
  if (calls.length === 0) return undefined;
  const received =
    report.Received ??
    sumOfSeries(calls.map(({ Series }) => Series)).map(([Requests, Failures, Refusals]): ReceivedStep => ({
      Requests,
      Failures,
      Refusals,
    }));
  const { StepSeconds, Covered } = report;
  const seconds = (report.UntilMillis - (isLive ? REPORT_MILLIS : 0) - report.FromMillis) / 1_000;
  const showsUnfinished = isLive && seconds % StepSeconds >= UNFINISHED_SECONDS_MIN;
  const steps = received.slice(0, Math.floor(seconds / StepSeconds) + Number(showsUnfinished));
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
    values: steps.map(({ Requests }, step) =>
      Covered?.[step] === false ? null : Requests / Math.min(StepSeconds, seconds - step * StepSeconds),
    ),
  };
  return { isTcp, rate: [rate], errors, latency: hasHttp ? latency : [] };
}
