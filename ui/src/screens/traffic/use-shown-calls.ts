import { useMemo } from "preact/hooks";

import { useFilter } from "../../components/field";
import { useResource } from "../../core/resource";
import { useParameter } from "../../core/router";
import { callTitle } from "../../data/call-names";
import { callRows, isDenied, isFailing, isMostly4xx, isRefused, stoppedWord, type CallRow } from "../../data/calls";
import type { TrafficReport } from "../../data/observations";
import { DEFAULT_RANGE } from "../../data/time-range";
import type { ObservedTraffic } from "../../data/use-traffic";
import { reportOfAgent, type AgentEdges } from "./agent-edges";

interface ShownCalls {
  /** `rows` contains all calls, and `shown` contains the calls that match the filter. */
  rows: readonly CallRow[];
  shown: readonly CallRow[];
  /** True if no server is reachable, so that only the local agent's calls are shown. */
  isOwn: boolean;
  report: TrafficReport | undefined;
}

/** Returns the status of a call as used by the `?status=` filter. */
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

/** Returns the calls to show: the cluster's calls, or the local agent's calls while no server is reachable. */
export function useShownCalls({ figures, rows: observed, range, pastMillis }: ObservedTraffic): ShownCalls {
  // The agent's own figures cover only the last minute, so they cannot replace another range.
  const isCutOff = figures.error?.kind === "unavailable" && range.name === DEFAULT_RANGE && pastMillis === undefined;
  const own = useResource<AgentEdges>(isCutOff ? "/v1/agent/connect/edges" : undefined, ["traffic"]).data;
  const ownReport = useMemo(() => (isCutOff && own ? reportOfAgent(own, Date.now()) : undefined), [isCutOff, own]);
  const rows = useMemo(() => (ownReport ? callRows(ownReport) : observed), [ownReport, observed]);
  const filtered = useFilter(rows, (row) => `${callTitle(row.source, row.destination)} ${row.subset}`, statusOf);
  const [filter] = useParameter("filter");
  const [status] = useParameter("status");
  // Keep the array identity stable to avoid unnecessary renders.
  const shown = useMemo(() => filtered, [rows, filter, status]);
  return { rows, shown, isOwn: ownReport !== undefined, report: ownReport ?? figures.data };
}
