/**
 * Splits the calls of a traffic report by subset, version or instance of the destination.
 *
 * Proxies count requests by calling service, not by calling instance, so only the destination can be split.
 */
import { sumOfSeries } from "./calls";
import type { TrafficCall, TrafficInstance, TrafficReport, TrafficSubset } from "./observations";

export const GROUPINGS = ["service", "subset", "version", "instance"] as const;
export type Grouping = (typeof GROUPINGS)[number];
export const DEFAULT_GROUPING: Grouping = "subset";

/** Name of the part that has the failures which no instance has counted, such as failed connections. */
export const UNATTRIBUTED = "unattributed";
/** The two sides of a call report at different times, so a smaller difference between their counts is normal. */
const UNATTRIBUTED_MIN = 5;

/** Returns whether a grouping needs the `Instances` of a report, which are only sent on request. */
export const needsInstances = (grouping: Grouping) => grouping === "version" || grouping === "instance";

/** Returns a unique name for an instance. IDs are only unique within a node. */
export const instanceName = ({ Instance, Node }: TrafficInstance) => `${Instance}@${Node}`;

/** Returns a report in which the `Subsets` of each call are the parts of the grouping. */
export function groupedReport(report: TrafficReport, grouping: Grouping): TrafficReport {
  if (grouping === "subset") return report;
  const Calls = report.Calls.map((call) => ({
    ...call,
    Subsets: grouping === "service" ? [] : partsOf(call, grouping),
  }));
  return { ...report, Calls };
}

function partsOf(call: TrafficCall, grouping: Grouping): TrafficSubset[] {
  const groups = new Map<string, TrafficInstance[]>();
  for (const instance of call.Instances ?? []) {
    if (instance.Side !== "destination" || instance.Requests === 0) continue;
    const name = grouping === "version" ? instance.Version : instanceName(instance);
    groups.set(name, [...(groups.get(name) ?? []), instance]);
  }
  // A refused request reaches no instance, and a service without versions has nothing to split.
  if (call.Refusals >= call.Requests || [...groups.keys()].every((name) => name === "")) return [];
  const parts = [...groups].map(([name, instances]) => merged(name || "no version", instances));
  return [...parts, ...unattributed(call, parts)];
}

const sum = <T>(items: readonly T[], value: (item: T) => number) =>
  items.reduce((total, item) => total + value(item), 0);

function merged(Subset: string, instances: readonly TrafficInstance[]): TrafficSubset {
  const Statuses: Record<string, number> = {};
  for (const [code, times] of instances.flatMap((instance) => Object.entries(instance.Statuses ?? {})))
    Statuses[code] = (Statuses[code] ?? 0) + times;
  // Percentiles cannot be combined, so the latency of several instances is unknown.
  const only = instances.length === 1 ? instances[0] : undefined;
  return {
    Subset,
    Requests: sum(instances, ({ Requests }) => Requests),
    Failures: sum(instances, ({ Failures }) => Failures),
    ClientErrors: sum(instances, ({ ClientErrors = 0 }) => ClientErrors),
    Statuses,
    P50Millis: only?.P50Millis ?? 0,
    P95Millis: only?.P95Millis ?? 0,
    Series: sumOfSeries(instances.map(({ Series }) => Series)),
  };
}

/**
 * Returns a part for the failures that only the caller has counted, if they are the majority. Without this part, a
 * call to an unreachable instance would look healthy, because that instance reports nothing.
 */
function unattributed(call: TrafficCall, parts: readonly TrafficSubset[]): TrafficSubset[] {
  const Failures = call.Failures - sum(parts, (part) => part.Failures);
  if (Failures < UNATTRIBUTED_MIN || Failures * 2 < call.Failures) return [];
  const counted = sumOfSeries(parts.map(({ Series }) => Series));
  const Series = call.Series.map(([, failures], step) => {
    const missing = Math.max(0, failures - (counted[step]?.[1] ?? 0));
    return [missing, missing, 0] as const;
  });
  return [{ Subset: UNATTRIBUTED, Requests: Failures, Failures, ClientErrors: 0, P50Millis: 0, P95Millis: 0, Series }];
}
