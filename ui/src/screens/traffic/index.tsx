import { useMemo } from "preact/hooks";

import { FilterBar } from "../../components/field";
import { EmptyList, LoadedData, Loading } from "../../components/loaded-data";
import type { TimeWindow } from "../../components/threads";
import { Page } from "../../components/page";
import { clock, count, rate } from "../../core/format";
import { useResource } from "../../core/resource";
import { useParameter } from "../../core/router";
import { settings } from "../../core/settings";
import { CLIENTS, isService } from "../../data/call-names";
import { allCalls, type CallRow } from "../../data/calls";
import type { ServiceSummary } from "../../data/catalog";
import { useTraffic } from "../../data/use-traffic";
import { GraphKey } from "../../graph/graph-key";
import { TrafficGraph } from "../../graph/traffic-graph";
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

/** Extends the window to a whole number of steps, so that the unfinished last step has the same width as the others. */
function inWholeSteps(window: TimeWindow, stepMillis: number): TimeWindow {
  const steps = Math.ceil((window.untilMillis - window.fromMillis) / stepMillis);
  return { ...window, untilMillis: window.fromMillis + steps * stepMillis };
}

function TrafficScreen() {
  const traffic = useTraffic();
  const { minute, series, choose } = traffic;
  const window = useMemo(() => inWholeSteps(traffic.window, traffic.stepMillis), [traffic.window]);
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
      <LoadedData of={isOwn ? { ...minute, data: report, error: undefined, staleSince: 0 } : minute}>
        {() => (
          <div class={hasCall ? "traffic with-call" : "traffic"}>
            {rows.length === 0 && series.size === 0 ? (
              <EmptyList {...NO_CALLS} info={minute.info} />
            ) : (
              <div class="traffic-main calls">
                <FilterBar label="Filter by service" statuses={statuses} />
                <GraphSection rows={shown} window={window} chosen={hasCall ? `${source} ${destination}` : ""} />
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
  window: { at, fromMillis },
  chosen,
}: {
  rows: readonly CallRow[];
  window: TimeWindow;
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
        <h2 id="graph-title">{at ? `The minute before ${clock(at, true)}` : "The last minute"}</h2>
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
      {rows.length === 0 && (
        <p class="soft">
          {at && at < fromMillis
            ? "Calls are kept for 15 minutes. Select a later time."
            : "No matching calls in this minute."}
        </p>
      )}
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

export const trafficScreens: ScreenDefinition[] = [{ path: "traffic", component: TrafficScreen }];
