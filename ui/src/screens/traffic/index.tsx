import { useMemo } from "preact/hooks";

import { FilterBar } from "../../components/field";
import { EmptyList, LoadedData, Loading } from "../../components/loaded-data";
import { Page } from "../../components/page";
import { TimeRangeBar } from "../../components/charts/time-range-bar";
import { count, rate } from "../../core/format";
import { useResource } from "../../core/resource";
import { useParameter } from "../../core/router";
import { settings } from "../../core/settings";
import { CLIENTS, isService } from "../../data/call-names";
import { allCalls, type CallRow } from "../../data/calls";
import type { ServiceSummary } from "../../data/catalog";
import { DEFAULT_GROUPING, GROUPINGS, needsInstances, type Grouping } from "../../data/grouping";
import { noCallsText, useTraffic, type ObservedTraffic } from "../../data/use-traffic";
import { GraphKey } from "../../graph/graph-key";
import { DETAILED_MAX } from "../../graph/model";
import { TrafficGraph } from "../../graph/traffic-graph";
import { PastFindings } from "../diagnostics/past-findings";
import type { ScreenDefinition } from "../screen";
import { callHref } from "./call-address";
import { CallList } from "./call-list";
import { CallPanel } from "./call-panel";
import { TimeAxis } from "./time-axis";
import { statusOf, useShownCalls } from "./use-shown-calls";
import "./traffic.css";

const NO_CALLS = {
  title: "No calls yet",
  text: "Services with connect { sidecar_service {} } in their definition appear here, once they call each other.",
  command: "weft services register web.hcl",
};

const STATUSES = ["refused", "failing", "4xx", "stopped", "idle", "denied", "healthy"];

const servicesOf = (rows: readonly CallRow[]) =>
  new Set(rows.flatMap((row) => [row.source, row.destination]).filter(isService)).size;

function TrafficScreen() {
  const [by, setBy] = useParameter("by", DEFAULT_GROUPING);
  const grouping = GROUPINGS.find((name) => name === by) ?? DEFAULT_GROUPING;
  const traffic = useTraffic("", grouping);
  const { figures, series, window, choose } = traffic;
  const { rows, shown, isOwn, report } = useShownCalls(traffic);
  const [source] = useParameter("source");
  const [destination] = useParameter("destination");
  const hasCall = source !== "" && destination !== "";
  const statuses = Object.fromEntries(
    STATUSES.map((status) => [status, rows.filter((row) => statusOf(row) === status).length]),
  );
  // Exclude outside clients, because the gateway's own calls already include their requests.
  const perSecond = rows.filter((row) => row.source !== CLIENTS).reduce((sum, row) => sum + row.perSecond, 0);
  const facts = rows.length > 0 && [
    count(servicesOf(rows), "service"),
    count(rows.length, "call"),
    `${rate(perSecond)} requests/s`,
  ];
  return (
    <Page title="Traffic" facts={facts || undefined}>
      {isOwn && (
        <p class="banner" role="status">
          No server answers. These are the calls of this agent, {settings.node}, alone.
        </p>
      )}
      <TimeRangeBar traffic={traffic}>
        <label>
          Group by
          <select class="toggle" value={grouping} onInput={(event) => setBy(event.currentTarget.value)}>
            {GROUPINGS.map((name) => (
              <option key={name} selected={name === grouping}>
                {name}
              </option>
            ))}
          </select>
        </label>
      </TimeRangeBar>
      <LoadedData of={isOwn ? { ...figures, data: report, error: undefined, staleSince: 0 } : figures}>
        {() => (
          <div class={hasCall ? "traffic with-call" : "traffic"}>
            {rows.length === 0 && series.size === 0 && traffic.pastMillis === undefined ? (
              <EmptyList {...NO_CALLS} info={figures.info} />
            ) : (
              <div class="traffic-main calls">
                {!hasCall && <PastFindings at={traffic.pastMillis} />}
                <FilterBar label="Filter by service" statuses={statuses} />
                {rows.length === 0 && <p class="soft">{noCallsText(traffic)}</p>}
                <GraphSection
                  rows={shown}
                  traffic={traffic}
                  grouping={grouping}
                  chosen={hasCall ? `${source} ${destination}` : ""}
                />
                {!isOwn && (
                  <TimeAxis
                    rows={shown}
                    isFiltered={shown.length < rows.length}
                    series={series}
                    window={window}
                    onChoose={choose}
                  />
                )}
                <CallList
                  rows={shown}
                  series={series}
                  window={window}
                  chosen={`${source} ${destination}`}
                  onChoose={choose}
                />
              </div>
            )}
            {hasCall && (
              <CallPanel
                traffic={traffic}
                source={source}
                destination={destination}
                call={allCalls(report).find((call) => call.Source === source && call.Destination === destination)}
                rows={rows.filter((row) => row.source === source && row.destination === destination)}
              />
            )}
          </div>
        )}
      </LoadedData>
    </Page>
  );
}

function GraphSection({
  rows,
  traffic,
  grouping,
  chosen,
}: {
  rows: readonly CallRow[];
  traffic: ObservedTraffic;
  grouping: Grouping;
  chosen: string;
}) {
  const services = useResource<ServiceSummary[]>("/v1/internal/ui/services", ["services", "checks"], {
    atMostEveryMillis: 3_000,
  });
  const [open, setOpen] = useParameter("open");
  const groups = open.split(",").filter(Boolean);
  const fold = useMemo(() => ({ open: new Set(groups) }), [open]);
  const { data, isLoading } = services;
  return (
    <section class="traffic-graph" aria-labelledby="graph-title">
      <div class="section-head">
        <h2 id="graph-title">The {traffic.period}</h2>
        {groups.length > 0 && (
          <span>
            Opened:{" "}
            {groups.map((group) => (
              <button
                key={group}
                type="button"
                class="plain"
                aria-label={`Fold ${group}`}
                onClick={() => setOpen(groups.filter((other) => other !== group).join(","))}
              >
                {group} ✕
              </button>
            ))}
          </span>
        )}
        <GraphKey />
      </div>
      {rows.length === 0 && traffic.rows.length > 0 && <p class="soft">No call matches the filter.</p>}
      {rows.length > 0 && needsInstances(grouping) && <p class="soft">{groupingNote(traffic, rows, grouping)}</p>}
      {isLoading && !data ? (
        <Loading />
      ) : (
        <TrafficGraph
          rows={rows}
          services={data ?? []}
          fold={fold}
          chosen={chosen}
          callHref={callHref}
          onOpenGroup={(group) => setOpen([...groups, group].join(","))}
        />
      )}
    </section>
  );
}

/** Explains how calls are split by version or instance, or why they are not. */
function groupingNote({ figures }: ObservedTraffic, rows: readonly CallRow[], grouping: Grouping): string {
  if (!figures.isLoading && !figures.data?.Calls.some(({ Instances }) => Instances))
    return "The servers report no figures for instances. They may run an older version.";
  return servicesOf(rows) > DETAILED_MAX
    ? `The table is split by ${grouping}. To split the graph too, filter it to ${DETAILED_MAX} services or fewer.`
    : `Calls are split by the ${grouping} that received them.`;
}

export const trafficScreens: ScreenDefinition[] = [{ path: "traffic", component: TrafficScreen }];
