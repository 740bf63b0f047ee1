/** States of checks over time, made from the changes that the servers remember. */
import { useMemo } from "preact/hooks";

import { withQuery } from "../../core/paths";
import { useResource } from "../../core/resource";
import type { HealthCheck } from "../../data/catalog";
import type { CatalogChange, ChangeReport, TrafficReport } from "../../data/observations";

/** A time in which a check has the same status. */
export interface StatusRun {
  status: string;
  /** 0: it began before everything that is remembered. */
  fromMillis: number;
  untilMillis: number;
  /** What the check returned when it got this status. */
  output: string;
}

/** Changes of checks and of what has them, newest first, and since when they are complete. */
export interface CheckHistory {
  changes: readonly CatalogChange[];
  knownSinceMillis: number;
  /** Now, by the clock of the servers. */
  nowMillis: number;
}

type CheckRecord = Pick<HealthCheck, "Node" | "CheckID" | "Status" | "Output"> & { CreateIndex?: number };

/** When a record with this index was created; if that is not remembered, since when there are changes. */
export function createdAt(index: number | undefined, { changes, knownSinceMillis }: CheckHistory): number {
  return changes.find((change) => change.Index === index)?.AtMillis ?? knownSinceMillis;
}

/** States of a check, oldest first; the last one is the present state. There are gaps while it was not registered. */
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
    // Changes of its name or its definition keep the status. The same change may be there twice.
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
  // A check that was passing from the beginning is no change.
  add(createdAt(check.CreateIndex, history));
  return runs;
}

/** Order from the best to the worst status. */
const BADNESS = ["passing", "warning", "critical"];

/** States of several checks as one: the worst at each time from `sinceMillis` on. */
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
 * Changes of a service or a node, and of its checks.
 *
 * It gets its own list, since the list of all changes may be short in a large cluster.
 */
export function useCheckHistory(subject: string): CheckHistory {
  const topics = ["services", "checks", "nodes"] as const;
  const path = (name: string) => withQuery("/v1/internal/ui/changes", { name, limit: CHANGES_MAX });
  const own = useResource<ChangeReport>(path(subject), topics, { atMostEveryMillis: 3_000 }).data?.Changes;
  const all = useResource<ChangeReport>(path(""), topics, { atMostEveryMillis: 10_000 }).data?.Changes;
  // The navigation reads it in any case; it has the time of the servers.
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
