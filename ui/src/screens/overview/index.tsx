import { useMemo } from "preact/hooks";

import { BlindSpots } from "../../components/blind-spots";
import { CallTable } from "../../components/call-table";
import { Icon } from "../../components/icon";
import { EmptyList, LoadedData, Loading } from "../../components/loaded-data";
import { Page } from "../../components/page";
import { TimeRangeBar } from "../../components/charts/time-range-bar";
import { names } from "../../core/format";
import { useResource } from "../../core/resource";
import { link } from "../../core/router";
import { callRows } from "../../data/calls";
import type { ServiceSummary } from "../../data/catalog";
import { ALL_IS_WELL, unexplainedCalls, verdictTitle, type UnexplainedCalls } from "../../data/findings";
import { useFindings } from "../../data/use-findings";
import { inRange } from "../../data/use-time-range";
import { noCallsText, useTraffic, useTrafficReport, type ObservedTraffic } from "../../data/use-traffic";
import { GraphKey } from "../../graph/graph-key";
import { TrafficGraph } from "../../graph/traffic-graph";
import { PastFindings } from "../diagnostics/past-findings";
import type { ScreenDefinition } from "../screen";
import { AttentionList } from "./attention-list";
import { useClusterFacts } from "./cluster-facts";
import "./overview.css";

/** Size limits for the overview's graph and table. The traffic page shows more. */
const FOLD = { max: 60 };
const CALLS_MAX = 25;
const NO_SERVICES: readonly ServiceSummary[] = [];

function OverviewScreen() {
  const traffic = useTraffic();
  const { report, findings } = useFindings();
  const summaries = useResource<ServiceSummary[]>("/v1/internal/ui/services", ["services", "checks", "config"], {
    atMostEveryMillis: 3_000,
  });
  const services = summaries.isLoading ? undefined : (summaries.data ?? NO_SERVICES);
  const { rows } = traffic;
  // The heading and the findings describe the present, whichever time range is selected.
  const current = useTrafficReport("/v1/internal/ui/traffic?window=1m", ["traffic"]).data;
  const currentRows = useMemo(() => (current ? callRows(current) : []), [current]);
  const unexplained = unexplainedCalls(report.data, current);
  const title = verdictTitle(report, unexplained);
  return (
    <Page title={title} icon={title === ALL_IS_WELL && <Icon kind="healthy" />} facts={useClusterFacts()}>
      <BlindSpots of={report} />
      {!report.error && <UnexplainedNotice {...unexplained} />}
      <div class="overview">
        <AttentionList findings={findings} calls={currentRows} />
        <TimeRangeBar traffic={traffic} />
        {traffic.figures.data && <PastFindings at={traffic.pastMillis} />}
        <TrafficMap traffic={traffic} services={services} />
        {(rows.length > 0 || (traffic.figures.data && traffic.pastMillis !== undefined)) && (
          <BusiestCalls traffic={traffic} />
        )}
      </div>
    </Page>
  );
}

function UnexplainedNotice({ titles, arePending }: UnexplainedCalls) {
  if (titles.length === 0) return null;
  return (
    <p class="banner blind-spots" role="status">
      <Icon kind="question" />
      <span>
        {arePending
          ? `The checks are still running, so the list of problems may be incomplete. Requests are failing: ${names(titles)}.`
          : `No finding explains the failed requests of ${names(titles)}.`}
      </span>
    </p>
  );
}

function TrafficMap({
  traffic,
  services,
}: {
  traffic: ObservedTraffic;
  services: readonly ServiceSummary[] | undefined;
}) {
  const { figures, rows, period, pastMillis } = traffic;
  // Memoize the element so that the graph is rendered only when its data changes.
  const graph = useMemo(
    () => services && <TrafficGraph rows={rows} services={services} fold={FOLD} />,
    [rows, services],
  );
  return (
    <section class="map" aria-labelledby="traffic-title">
      <div class="section-head">
        <h2 id="traffic-title">Traffic in the {period}</h2>
        <GraphKey />
      </div>
      <LoadedData of={figures}>
        {() =>
          rows.length > 0 ? (
            (graph ?? <Loading />)
          ) : pastMillis ? (
            <p class="soft">{noCallsText(traffic)}</p>
          ) : (
            <EmptyList
              info={figures.info}
              title="No calls yet"
              text="Services with connect { sidecar_service {} } in their definition appear here, once they call each other."
              command="weft services register web.hcl"
            />
          )
        }
      </LoadedData>
    </section>
  );
}

function BusiestCalls({ traffic: { rows, series, window, choose } }: { traffic: ObservedTraffic }) {
  const table = useMemo(
    () => <CallTable rows={rows.slice(0, CALLS_MAX)} series={series} window={window} onChoose={choose} />,
    [rows, series, window],
  );
  return (
    <div class="all-calls">
      {table}
      {rows.length > CALLS_MAX && (
        <p>
          <a href={inRange(link`traffic`)}>All {rows.length} calls</a>
        </p>
      )}
    </div>
  );
}

export const overviewScreens: ScreenDefinition[] = [{ path: "overview", component: OverviewScreen }];
