/** Reconstructs the status history of checks from the servers' change history. */
import { useMemo } from "preact/hooks";

import { withQuery } from "../../core/paths";
import { useResource } from "../../core/resource";
import type { HealthCheck } from "../../data/catalog";
import type { CatalogChange, ChangeReport, TrafficReport } from "../../data/observations";

/** A period during which a check had the same status. */
export interface StatusRun {
  status: string;
  /** Start of the period, or 0 if it began before the recorded history. */
  fromMillis: number;
  untilMillis: number;
  /** Output of the check in this status. */
  output: string;
}

/**
 * Changes to checks and to their services and nodes, newest first. The history is complete from `knownSinceMillis`
 * on.
 */
export interface CheckHistory {
  changes: readonly CatalogChange[];
  knownSinceMillis: number;
  /** Current time according to the servers' clock. */
  nowMillis: number;
}

type CheckRecord = Pick<HealthCheck, "Node" | "CheckID" | "Status" | "Output"> & { CreateIndex?: number };

/** Returns the time of the change with this index, or the start of the history if that change is not recorded. */
export function createdAt(index: number | undefined, { changes, knownSinceMillis }: CheckHistory): number {
  return changes.find((change) => change.Index === index)?.AtMillis ?? knownSinceMillis;
}

/**
 * Returns the status periods of a check, oldest first and ending with the current status. There are gaps where the
 * check was not registered.
 */
export function statusRuns(check: CheckRecord, history: CheckHistory): StatusRun[] {
  const { changes, nowMillis } = history;
  const runs: StatusRun[] = [];
  let record: CheckRecord | null = check;
  let untilMillis = nowMillis;
  const add = (fromMillis: number) =>
    record && runs.unshift({ status: record.Status, output: record.Output, fromMillis, untilMillis });
  for (const change of changes) {
    const [before, after] = [change.Before as CheckRecord | null, change.After as CheckRecord | null];
    const { Node, CheckID } = after ?? before ?? {};
    // Skip changes to other checks, changes that keep the status, and duplicates.
    if (
      Node !== check.Node ||
      CheckID !== check.CheckID ||
      before?.Status === after?.Status ||
      change.AtMillis === untilMillis
    )
      continue;
    add(change.AtMillis);
    untilMillis = change.AtMillis;
    record = before;
  }
  // A check that passed from the start has no recorded change, so begin its first period at its creation.
  add(createdAt(check.CreateIndex, history));
  return runs;
}

/** Statuses from best to worst. */
const BADNESS = ["passing", "warning", "critical"];

/** Merges the histories of several checks by taking the worst status at each time, starting at `sinceMillis`. */
export function worstRuns(all: readonly (readonly StatusRun[])[], sinceMillis = 0): StatusRun[] {
  const flat = all
    .flat()
    .flatMap((run) =>
      run.untilMillis > sinceMillis ? [{ ...run, fromMillis: Math.max(run.fromMillis, sinceMillis) }] : [],
    );
  const times = [...new Set(flat.flatMap((run) => [run.fromMillis, run.untilMillis]))].sort((a, b) => a - b);
  const merged: StatusRun[] = [];
  times.slice(1).forEach((untilMillis, index) => {
    const fromMillis = times[index] ?? 0;
    const during = flat.filter((run) => run.fromMillis <= fromMillis && run.untilMillis >= untilMillis);
    const worst = during.sort((a, b) => BADNESS.indexOf(b.status) - BADNESS.indexOf(a.status))[0];
    const last = merged.at(-1);
    if (!worst) return;
    if (last?.status === worst.status && last.untilMillis === fromMillis) last.untilMillis = untilMillis;
    else merged.push({ ...worst, fromMillis, untilMillis });
  });
  return merged;
}

const CHANGES_MAX = 500;

/**
 * Fetches the changes to a service or node and to its checks.
 *
 * These are requested separately from the list of all changes, which may cover only a short time in a large
 * cluster.
 */
export function useCheckHistory(subject: string): CheckHistory {
  const topics = ["services", "checks", "nodes"] as const;
  const path = (name: string) => withQuery("/v1/internal/ui/changes", { name, limit: CHANGES_MAX });
  const own = useResource<ChangeReport>(path(subject), topics, { atMostEveryMillis: 3_000 }).data?.Changes;
  const all = useResource<ChangeReport>(path(""), topics, { atMostEveryMillis: 10_000 }).data?.Changes;
  // Take the server time from the traffic report, which the navigation bar fetches anyway.
  const reportedMillis =
    useResource<TrafficReport>("/v1/internal/ui/traffic?window=1m", ["traffic"]).data?.UntilMillis ?? Date.now();
  return useMemo(() => {
    const changes = [...(own ?? []), ...(all ?? [])].sort((a, b) => b.Index - a.Index);
    const oldest = all && all.length >= CHANGES_MAX ? all.at(-1)?.AtMillis : undefined;
    return {
      changes,
      knownSinceMillis: oldest ?? 0,
      nowMillis: Math.max(reportedMillis, (changes[0]?.AtMillis ?? 0) + 1),
    };
  }, [own, all, reportedMillis]);
}
