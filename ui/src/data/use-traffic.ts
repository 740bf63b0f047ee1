import { useMemo } from "preact/hooks";

import type { TimeMark, TimeWindow } from "../components/threads";
import { sentence } from "../core/format";
import { withQuery } from "../core/paths";
import { useResource, type Resource } from "../core/resource";
import { useParameter } from "../core/router";
import { callRows, seriesByCall, type CallRow } from "./calls";
import { wordedChanges } from "./changes";
import type { ChangeReport, RefusalReport, StepCounts, TrafficReport } from "./observations";
import { DENY, withWildcardDenials } from "./refusal-reasons";

export interface ObservedTraffic {
  /** Report for the minute that ends at the selected time. */
  minute: Resource<TrafficReport>;
  /** Report for the last 15 minutes. */
  history: TrafficReport | undefined;
  rows: CallRow[];
  /** Time series for the last 15 minutes, by row key. */
  series: ReadonlyMap<string, readonly StepCounts[]>;
  window: TimeWindow;
  stepMillis: number;
  /** Whether the initial requests have completed or failed. */
  isSettled: boolean;
  /** Selects a time, or the current time if `undefined`. The selection is stored in the URL as `?at=`. */
  choose: (millis: number | undefined) => void;
}

const WINDOW_MILLIS = 900_000;
/**
 * Kinds of changes that are marked on the timeline because they can affect traffic. A service's page also marks
 * that service's registrations.
 */
const MARKED_KINDS = new Set(["config-entry", "leader"]);

/** Loads a traffic report. If it has denials, also loads the refused requests to identify wildcard rules. */
export function useTrafficReport(...request: Parameters<typeof useResource>): Resource<TrafficReport> {
  const report = useResource<TrafficReport>(...request);
  const hasDenials = report.data?.Calls.some(({ Reasons }) => DENY in Reasons);
  const denials = useResource<RefusalReport>(
    hasDenials ? `/v1/internal/ui/refusals?reason=${DENY}` : undefined,
    ["refusals"],
    { atMostEveryMillis: 5_000 },
  ).data;
  return {
    ...report,
    data: useMemo(
      () => (report.data && denials ? withWildcardDenials(report.data, denials.Refusals) : report.data),
      [report.data, denials],
    ),
  };
}

/** Loads the data for the traffic graph, the call table and their time axis, for one service or for all. */
export function useTraffic(service = ""): ObservedTraffic {
  const [at, setAt] = useParameter("at");
  const until = Number(at) > 0 ? Number(at) : undefined;
  const path = (window: string, until?: number) =>
    withQuery(`/v1/internal/ui/traffic?window=${window}`, { until, service });
  const minute = useTrafficReport(path("1m", until), until ? [] : ["traffic"], { keepsPrevious: true });
  const long = useTrafficReport(path("15m"), ["traffic"], { atMostEveryMillis: 15_000 });
  const changes = useResource<ChangeReport>(
    "/v1/internal/ui/changes?limit=100",
    service ? ["config", "leader", "services"] : ["config", "leader"],
  ).data?.Changes;

  const rows = useMemo(() => (minute.data ? callRows(minute.data, long.data) : []), [minute.data, long.data]);
  const series = useMemo(
    () => (long.data ? seriesByCall(long.data, minute.data) : new Map<string, readonly StepCounts[]>()),
    [long.data, minute.data],
  );
  const window = useMemo((): TimeWindow => {
    const untilMillis = long.data?.UntilMillis ?? Date.now();
    const fromMillis = long.data?.FromMillis ?? untilMillis - WINDOW_MILLIS;
    const isMarked = (change: ChangeReport["Changes"][number]) =>
      (MARKED_KINDS.has(change.Kind) || (change.Kind === "service" && change.Name === service)) &&
      change.AtMillis > fromMillis;
    const marks = wordedChanges(changes ?? [])
      .filter(isMarked)
      .map((change): TimeMark => ({ atMillis: change.AtMillis, text: sentence(change.Summary), index: change.Index }));
    return { fromMillis, untilMillis, marks, ...(until && { at: until }) };
  }, [long.data, changes, until, service]);
  const choose = (millis: number | undefined) => setAt(millis === undefined ? "" : String(Math.round(millis)));
  return {
    minute,
    history: long.data,
    rows,
    series,
    window,
    stepMillis: (long.data?.StepSeconds ?? 15) * 1_000,
    isSettled: !minute.isLoading && !long.isLoading,
    choose,
  };
}
