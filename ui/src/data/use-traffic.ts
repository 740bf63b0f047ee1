import { useMemo } from "preact/hooks";

import type { TimeMark, TimeWindow } from "../components/charts/threads";
import { sentence } from "../core/format";
import { withQuery } from "../core/paths";
import { useResource, type Resource } from "../core/resource";
import { setParameter } from "../core/router";
import { callRows, seriesByCall, type CallRow } from "./calls";
import { isMarked, wordedChanges } from "./changes";
import { DEFAULT_GROUPING, groupedReport, needsInstances, type Grouping } from "./grouping";
import type { ChangeReport, RefusalReport, StepCounts, TrafficReport } from "./observations";
import { DENY, withWildcardDenials } from "./refusal-reasons";
import {
  figuresSpan,
  LIVE_MILLIS,
  MINUTE_MILLIS,
  periodWords,
  refreshMillis,
  type TimeRange,
  type TrafficSpan,
} from "./time-range";
import { useTimeRange } from "./use-time-range";

export interface ObservedTraffic {
  range: TimeRange;
  /** The time that `figures` and `rows` cover: the range, or the step before the selected moment. */
  span: TrafficSpan;
  /** Describes the time that `figures` covers, such as `last 6 hours`. */
  period: string;
  /** The past time whose findings belong to `figures`, or `undefined` for the present. */
  pastMillis: number | undefined;
  figures: Resource<TrafficReport>;
  /** Report for the whole time axis. */
  history: Resource<TrafficReport>;
  rows: CallRow[];
  /** Time series for the whole time axis, by row key. */
  series: ReadonlyMap<string, readonly StepCounts[]>;
  window: TimeWindow;
  /** Time before which changes are unknown, or 0 if all changes are known. */
  markedSinceMillis: number;
  /** Selects a moment, or the whole range if `undefined`. The selection is stored in the URL as `?at=`. */
  choose: (millis: number | undefined) => void;
}

/** Step of the live data, which is assumed until a report has loaded. */
const LIVE_STEP_SECONDS = 15;
/** The API's default and maximum number of changes per request. */
const [CHANGES_FEW, CHANGES_MAX] = [100, 500];
const NO_DATA: TrafficReport = { FromMillis: 0, UntilMillis: 0, StepSeconds: LIVE_STEP_SECONDS, Steps: 0, Calls: [] };

/** Returns the arguments of `useResource` for a traffic report. A span with a fixed end is read only once. */
export function trafficRequest(
  { millis, until }: TrafficSpan,
  service: string,
  hasInstances: boolean,
): Parameters<typeof useResource> {
  const parameters = {
    window: `${Math.ceil(millis / MINUTE_MILLIS)}m`,
    until,
    service,
    by: hasInstances ? "instance" : "",
  };
  return [
    withQuery("/v1/internal/ui/traffic", parameters),
    until === undefined ? ["traffic"] : [],
    { atMostEveryMillis: refreshMillis(millis), keepsPrevious: true },
  ];
}

/** Loads a traffic report. If it has denials, also loads the refused requests to identify wildcard rules. */
export function useTrafficReport(...request: Parameters<typeof useResource>): Resource<TrafficReport> {
  const report = useResource<TrafficReport>(...request);
  const hasDenials = report.data?.Calls.some(({ Reasons }) => DENY in Reasons);
  const denials = useResource<RefusalReport>(
    hasDenials ? `/v1/internal/ui/refusals?reason=${DENY}` : undefined,
    request[1]?.length ? ["refusals"] : [],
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

/**
 * Loads the data for the traffic graph, the call table and their time axis, for one service or for all. The time
 * range comes from the URL.
 */
export function useTraffic(service = "", grouping: Grouping = DEFAULT_GROUPING): ObservedTraffic {
  const range = useTimeRange();
  const { axisMillis, until, at } = range;
  const hasInstances = needsInstances(grouping);
  const history = useTrafficReport(...trafficRequest({ millis: axisMillis, until }, service, hasInstances));
  const stepMillis = (history.data?.StepSeconds ?? LIVE_STEP_SECONDS) * 1_000;
  const span = figuresSpan(range, stepMillis);
  const requested = useTrafficReport(...trafficRequest(span, service, hasInstances));
  // The start of a valid axis can precede the history. An error for such a moment would replace the slider while
  // the user drags it, so the moment is shown as having no data.
  const isBeforeHistory = requested.error?.reason === "history.out_of_range" && at !== undefined && !history.error;
  const figures = isBeforeHistory ? { ...requested, data: NO_DATA, error: undefined, staleSince: 0 } : requested;
  const isSlow = axisMillis > LIVE_MILLIS;
  const limit = isSlow || until ? CHANGES_MAX : CHANGES_FEW;
  const changes = useResource<ChangeReport>(
    `/v1/internal/ui/changes?limit=${limit}`,
    until ? [] : service ? ["config", "leader", "services"] : ["config", "leader"],
    { atMostEveryMillis: isSlow ? refreshMillis(axisMillis) : 0 },
  ).data;

  const { rows, series } = useMemo(() => {
    const [latest, all] = [figures.data, history.data].map((report) => report && groupedReport(report, grouping));
    return {
      rows: latest && hasData(latest) ? callRows(latest, all) : [],
      series: all ? seriesByCall(all, latest) : new Map<string, readonly StepCounts[]>(),
    };
  }, [figures.data, history.data, grouping]);
  const window = useMemo((): TimeWindow => {
    const untilMillis = history.data?.UntilMillis ?? until ?? Date.now();
    const fromMillis = history.data?.FromMillis ?? untilMillis - axisMillis;
    const marks = wordedChanges(changes?.Changes ?? [])
      // A live axis also marks the changes made since its last refresh, at its end.
      .filter(
        (change) => isMarked(change, service) && change.AtMillis > fromMillis && change.AtMillis <= (until ?? Infinity),
      )
      .map((change): TimeMark => ({
        atMillis: Math.min(change.AtMillis, untilMillis),
        text: sentence(change.Summary),
        index: change.Index,
      }));
    return { fromMillis, untilMillis, stepMillis, isLive: !until, covered: history.data?.Covered, marks, at };
  }, [history.data, changes, axisMillis, until, at, service]);
  const isTruncated = changes && (changes.Changes.length >= limit || changes.KnownAfter > 0);
  return {
    range,
    span,
    period: periodWords(requested.data ? reportedSpan(requested.data, span) : span),
    pastMillis: span.until,
    figures,
    history,
    rows,
    series,
    window,
    markedSinceMillis: isTruncated ? (changes.Changes.at(-1)?.AtMillis ?? 0) : 0,
    choose: (millis) => setParameter("at", millis === undefined ? "" : String(Math.round(millis))),
  };
}

/** Returns the span that a report covers. It can exceed the requested span, because servers return whole steps. */
function reportedSpan({ FromMillis, Steps, StepSeconds }: TrafficReport, { until }: TrafficSpan): TrafficSpan {
  const millis = Steps * StepSeconds * 1_000;
  return { millis, until: until && FromMillis + millis };
}

/** Older servers do not say which steps have data, and answer with an empty report for times that they have dropped. */
const hasData = ({ Covered, Calls, UntilMillis }: TrafficReport) =>
  Calls.length > 0 || (Covered?.includes(true) ?? UntilMillis > Date.now() - LIVE_MILLIS);

/** Explains why a period has no calls. A period without data must not look like a period without traffic. */
export function noCallsText({ figures: { data }, period }: ObservedTraffic): string {
  return data && !hasData(data) ? `There is no data for the ${period}.` : `No calls in the ${period}.`;
}
