import { useMemo } from "preact/hooks";

import { BlindSpots } from "../../components/blind-spots";
import { CallTable } from "../../components/call-table";
import { Icon } from "../../components/icon";
import { EmptyList, LoadedData, Loading } from "../../components/loaded-data";
import { Page } from "../../components/page";
import { clock } from "../../core/format";
import { useResource } from "../../core/resource";
import { link } from "../../core/router";
import type { ServiceSummary } from "../../data/catalog";
import { ALL_IS_WELL, verdictTitle } from "../../data/findings";
import { useFindings } from "../../data/use-findings";
import { useTraffic, type ObservedTraffic } from "../../data/use-traffic";
import { GraphKey } from "../../graph/graph-key";
import { TrafficGraph } from "../../graph/traffic-graph";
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
  const title = verdictTitle(report);
  return (
    <Page title={title} icon={title === ALL_IS_WELL && <Icon kind="healthy" />} facts={useClusterFacts()}>
      <BlindSpots of={report} />
      <div class="overview">
        <AttentionList findings={findings} calls={rows} />
        <TrafficMap traffic={traffic} services={services} />
        {(rows.length > 0 || traffic.window.at !== undefined) && <BusiestCalls traffic={traffic} />}
      </div>
    </Page>
  );
}

function TrafficMap({
  traffic: { minute, rows, window },
  services,
}: {
  traffic: ObservedTraffic;
  services: readonly ServiceSummary[] | undefined;
}) {
  // Memoize the element so that the graph is rendered only when its data changes.
  const graph = useMemo(
    () => services && <TrafficGraph rows={rows} services={services} fold={FOLD} />,
    [rows, services],
  );
  return (
    <section class="map" aria-labelledby="traffic-title">
      <div class="section-head">
        <h2 id="traffic-title">
          {window.at ? `Traffic in the minute before ${clock(window.at, true)}` : "Traffic in the last minute"}
        </h2>
        <GraphKey />
      </div>
      <LoadedData of={minute}>
        {() =>
          rows.length > 0 ? (
            (graph ?? <Loading />)
          ) : window.at ? (
            <p class="soft">No calls in this minute.</p>
          ) : (
            <EmptyList
              info={minute.info}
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
          <a href={link`traffic`}>All {rows.length} calls</a>
        </p>
      )}
    </div>
  );
}

export const overviewScreens: ScreenDefinition[] = [{ path: "overview", component: OverviewScreen }];
