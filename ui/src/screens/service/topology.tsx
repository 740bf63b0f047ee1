import { useMemo } from "preact/hooks";

import { EmptyList, LoadedData } from "../../components/loaded-data";
import { MomentSlider, SelectionNote } from "../../components/charts/threads";
import { TimeRangeBar } from "../../components/charts/time-range-bar";
import { useResource } from "../../core/resource";
import { emptyRow } from "../../data/calls";
import type { ServiceSummary } from "../../data/catalog";
import type { ProxyReport } from "../../data/observations";
import { noCallsText, useTraffic, type ObservedTraffic } from "../../data/use-traffic";
import { GraphKey } from "../../graph/graph-key";
import { TrafficGraph } from "../../graph/traffic-graph";
import { PastFindings } from "../diagnostics/past-findings";
import type { InstanceRow } from "./health";
import { ServiceCalls } from "./service-calls";
import { ServiceCharts } from "./service-charts";

const FOLD = { max: 40 };

/** Shows the callers and upstreams of a service as a graph and as tables with metrics. */
export function Topology({ name, rows: instances }: { name: string; rows: readonly InstanceRow[] }) {
  const traffic = useTraffic(name);
  const { figures, rows, window, choose } = traffic;
  const proxies = useResource<ProxyReport>("/v1/internal/ui/proxies", ["proxies"]).data?.Proxies;
  const all = useMemo(() => {
    const seen = new Set(rows.map((row) => `${row.source} ${row.destination}`));
    const configured = (proxies ?? []).flatMap((proxy) =>
      proxy.Upstreams.map((upstream) => emptyRow(proxy.Service, upstream.Name)),
    );
    const idle = configured.filter(
      (call) => (call.source === name || call.destination === name) && !seen.has(call.key),
    );
    return [...rows, ...new Map(idle.map((call) => [call.key, call])).values()];
  }, [rows, proxies, name]);
  const callers = all.filter((row) => row.destination === name);
  const called = all.filter((row) => row.source === name && row.destination !== name);
  return (
    <>
      <TimeRangeBar traffic={traffic} />
      {figures.data && (
        <PastFindings
          at={traffic.pastMillis}
          matches={({ Subject }) => [Subject?.Name, Subject?.Source].includes(name)}
        />
      )}
      <LoadedData of={figures}>
        {() =>
          all.length === 0 && traffic.series.size === 0 && traffic.pastMillis === undefined ? (
            <EmptyList
              info={figures.info}
              title={`${name} has no traffic`}
              text={
                instances.some((row) => row.sidecar)
                  ? "Its proxy is ready. Name it as an upstream of another service, and call it there."
                  : "Calls are visible for services with a proxy."
              }
            />
          ) : (
            <>
              <ServiceCharts name={name} traffic={traffic} />
              {rows.length > 0 ? <ServiceGraph traffic={traffic} /> : <p class="soft">{noCallsText(traffic)}</p>}
              {callers.length > 0 && (
                <ServiceCalls
                  isFirst
                  title="Called by"
                  rows={callers}
                  traffic={traffic}
                  otherOf={(row) => row.source}
                />
              )}
              {called.length > 0 && (
                <ServiceCalls
                  isFirst={callers.length === 0}
                  title="Calls"
                  rows={called}
                  traffic={traffic}
                  otherOf={(row) => row.destination}
                />
              )}
              <div class="calls-foot">
                <SelectionNote window={window} onChoose={choose} />
                <MomentSlider window={window} onChoose={choose} />
              </div>
            </>
          )
        }
      </LoadedData>
    </>
  );
}

function ServiceGraph({ traffic: { rows, period } }: { traffic: ObservedTraffic }) {
  const services = useResource<ServiceSummary[]>("/v1/internal/ui/services", ["services", "checks", "config"], {
    atMostEveryMillis: 3_000,
  }).data;
  // Memoize the element so that the graph is rendered only when its data changes.
  const graph = useMemo(
    () => services && <TrafficGraph rows={rows} services={services} fold={FOLD} />,
    [rows, services],
  );
  return (
    <section class="map service-map" aria-label="Graph of the calls">
      <div class="section-head">
        <h2>Traffic in the {period}</h2>
        <GraphKey />
      </div>
      {graph}
    </section>
  );
}
