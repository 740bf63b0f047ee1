import { EmptyMessage, LoadedData } from "../../components/loaded-data";
import { Section } from "../../components/page";
import { StatusMark } from "../../components/status";
import { duration, latency, percent, rate } from "../../core/format";
import { url } from "../../core/paths";
import { useResource } from "../../core/resource";
import { link } from "../../core/router";
import { callRows, type CallRow } from "../../data/calls";
import type { TrafficReport } from "../../data/observations";
import { CanaryNotice } from "../canary/canary";
import { RouteForms } from "../route-forms";
import { useCheckHistory, type CheckHistory } from "./check-history";
import { InstanceThread } from "./check-list";
import type { InstanceRow } from "./health";
import { ProxyState } from "./instance-table";
import { mergedRoutes, type RouteShare, type ServiceRoute } from "./routes";

/** Response of `GET /v1/internal/ui/chain/NAME`. */
interface RoutingChain {
  Protocol: string;
  Routes: readonly ServiceRoute[];
  Problems: readonly { Reason: string; Detail: string }[];
}

/** Shows the routes of a service with their traffic shares, subsets and instances. */
export function Routing({ name, rows }: { name: string; rows: readonly InstanceRow[] }) {
  const chain = useResource<RoutingChain>(url`/v1/internal/ui/chain/${name}`, ["config", "services", "checks"]);
  const traffic = useResource<TrafficReport>(url`/v1/internal/ui/traffic?window=1m&service=${name}`, ["traffic"]).data;
  const calls = traffic ? callRows(traffic).filter((row) => row.destination === name) : [];
  const history = useCheckHistory(name);
  return (
    <LoadedData of={chain}>
      {({ Protocol, Routes, Problems }) => {
        const routes = mergedRoutes(Routes);
        const areOmitted = Problems.some((problem) => problem.Reason === "observation.chain_too_large");
        return (
          <>
            <CanaryNotice service={name} />
            {Problems.map((problem) => (
              <p key={problem.Detail} class="banner">
                <StatusMark status="warning">{problem.Detail}</StatusMark>
              </p>
            ))}
            {routes.length === 0 && !areOmitted && (
              <EmptyMessage title="No route" text="All requests to this service fail." />
            )}
            {routes.map((route) => (
              <Section
                key={route.Matches}
                title={route.Matches}
                aside={
                  <span class="soft">
                    {[Protocol, route.TimeoutMillis > 0 && `timeout ${duration(route.TimeoutMillis)}`]
                      .filter(Boolean)
                      .join(", ")}
                  </span>
                }
              >
                <ul class="shares">
                  {route.Shares.map((share, index) => (
                    // Requests are counted per version and not per route, so show metrics only if there is a
                    // single route.
                    <Share
                      key={index}
                      service={name}
                      share={share}
                      instances={rows}
                      calls={routes.length === 1 ? calls : []}
                      history={history}
                    />
                  ))}
                </ul>
              </Section>
            ))}
            <RouteForms name={name} protocol={Protocol} chain={Routes} rows={rows} />
          </>
        );
      }}
    </LoadedData>
  );
}

const INSTANCES_MAX = 8;

interface ShareProps {
  service: string;
  share: RouteShare;
  instances: readonly InstanceRow[];
  calls: readonly CallRow[];
  history: CheckHistory;
}

function Share({ service, share, instances, calls, history }: ShareProps) {
  const { Percent, Service, Subset, Instances, Failover } = share;
  const received = Service === service ? calls.filter((call) => !call.subset || !Subset || call.subset === Subset) : [];
  const perSecond = received.reduce((sum, call) => sum + call.perSecond, 0);
  const failed = received.reduce((sum, call) => sum + call.failed * call.perSecond, 0) / (perSecond || 1);
  const isBad = failed >= 0.01 || (Percent > 0 && Instances.length === 0);
  return (
    <li>
      <b>{percent(Percent / 100)}</b>
      <ShareThreads share={Percent} isBad={isBad} />
      <div>
        <a href={link`services/${Service}`}>{Subset || (Service === service ? "all instances" : Service)}</a>{" "}
        {perSecond > 0 && (
          <span class="soft">
            {rate(perSecond)}/s, p95 {latency(Math.max(...received.map((call) => call.p95)))}
          </span>
        )}
        {failed >= 0.01 && <b class="bad"> {percent(failed)} fail</b>}
        {Failover.length > 0 && <p class="soft">if none is healthy: {Failover.join(", then ")}</p>}
      </div>
      <ul>
        {Instances.slice(0, INSTANCES_MAX).map((key) => {
          const [node = "", id = ""] = key.split(/\/(.*)/);
          const row = instances.find((row) => row.key === key);
          return (
            <li key={key}>
              <span class="shortened">
                <a href={link`services/${Service}/instances/${node}/${id}`}>{id}</a> <span class="soft">on {node}</span>
              </span>
              {row && <InstanceThread row={row} history={history} />}
              {row && <ProxyState row={row} />}
            </li>
          );
        })}
        {Instances.length > INSTANCES_MAX && <li class="soft">and {Instances.length - INSTANCES_MAX} more</li>}
        {Instances.length === 0 && (
          <li>
            <StatusMark status="critical">no healthy instance</StatusMark>
          </li>
        )}
      </ul>
    </li>
  );
}

/** Draws a traffic share as parallel lines. Five lines represent 100 %. */
function ShareThreads({ share, isBad }: { share: number; isBad: boolean }) {
  const threads = share > 0 ? Math.max(isBad ? 2 : 1, Math.round(share / 20)) : 0;
  return (
    <svg class="share-threads" height="20" aria-hidden="true">
      {Array.from({ length: threads }, (_, index) => {
        const y = 10 + (index - (threads - 1) / 2) * 3.4;
        return (
          <line
            key={index}
            class={isBad && index === threads - 1 ? "thread broken" : "thread"}
            x1="0"
            x2="100%"
            y1={y}
            y2={y}
          />
        );
      })}
    </svg>
  );
}
