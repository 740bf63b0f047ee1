import { useMemo } from "preact/hooks";

import { useFilter } from "../../components/field";
import { useResource } from "../../core/resource";
import { useParameter } from "../../core/router";
import { callTitle } from "../../data/call-names";
import { callRows, isDenied, isFailing, isMostly4xx, isRefused, stoppedWord, type CallRow } from "../../data/calls";
import type { TrafficReport } from "../../data/observations";
import type { ObservedTraffic } from "../../data/use-traffic";
import { reportOfAgent, type AgentEdges } from "./agent-edges";

interface ShownCalls {
  /** All calls, and those that the filter selects. */
  rows: readonly CallRow[];
  shown: readonly CallRow[];
  /** No server answers: these are the calls of this agent alone. */
  isOwn: boolean;
  report: TrafficReport | undefined;
}

/** The value of `?status=` that selects a call. */
export function statusOf(row: CallRow): string {
  if (row.stopped) return stoppedWord(row);
  return isRefused(row)
    ? "refused"
    : isFailing(row)
      ? "failing"
      : isMostly4xx(row)
        ? "4xx"
        : isDenied(row)
          ? "denied"
          : "healthy";
}

/** The calls that the page shows: those of the cluster, or of this agent while no server answers. */
export function useShownCalls({ minute, rows: observed }: ObservedTraffic): ShownCalls {
  const isCutOff = minute.error?.kind === "unavailable";
  const own = useResource<AgentEdges>(isCutOff ? "/v1/agent/connect/edges" : undefined, ["traffic"]).data;
  const ownReport = useMemo(() => (isCutOff && own ? reportOfAgent(own, Date.now()) : undefined), [isCutOff, own]);
  const rows = useMemo(() => (ownReport ? callRows(ownReport) : observed), [ownReport, observed]);
  const filtered = useFilter(rows, (row) => `${callTitle(row.source, row.destination)} ${row.subset}`, statusOf);
  const [filter] = useParameter("filter");
  const [status] = useParameter("status");
  // The same list is not drawn again.
  const shown = useMemo(() => filtered, [rows, filter, status]);
  return { rows, shown, isOwn: ownReport !== undefined, report: ownReport ?? minute.data };
}
