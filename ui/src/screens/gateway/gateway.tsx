import { EmptyList, ErrorMessage, LoadedData } from "../../components/loaded-data";
import { Section } from "../../components/page";
import { StatusMark } from "../../components/status";
import { TimeRangeBar } from "../../components/charts/time-range-bar";
import { names, sentence } from "../../core/format";
import { url } from "../../core/paths";
import { useResource } from "../../core/resource";
import { link } from "../../core/router";
import type { ObservedProxy, ProxyReport } from "../../data/observations";
import { useTraffic, type ObservedTraffic } from "../../data/use-traffic";
import { RelatedFindings } from "../diagnostics/related-findings";
import { ServiceCharts } from "../service/service-charts";
import { GatewayCertificates } from "./certificate-list";
import {
  conditionStatus,
  isNoteworthy,
  type BoundGateway,
  type GatewayEntry,
  type RouteEntry,
  type StatusCondition,
} from "./gateway-entry";
import { apiRoutes, ingressRoutes } from "./listener-routes";
import { EntryLink, RequestPath } from "./request-path";
import "./gateway.css";

/** Shows the status, listeners, routes and certificates of an API or ingress gateway. */
export function GatewayDetails({ name, kind }: { name: string; kind: string }) {
  const entry = useResource<GatewayEntry>(url`/v1/config/${kind}/${name}`, ["config"]);
  const report = useResource<ProxyReport>("/v1/internal/ui/proxies", ["proxies"]);
  const proxies = report.data?.Proxies.filter((proxy) => proxy.Service === name) ?? [];
  const traffic = useTraffic(name);
  const isApi = kind === "api-gateway";
  return (
    <LoadedData
      of={entry}
      empty={{
        title: `There is no ${kind} entry ${name}`,
        text: "The gateway listens once that entry names its ports.",
        command: "weft config write gateway.hcl",
      }}
    >
      {(gateway) => (
        <>
          <Section title="Status" class="gateway-status" aside={<a href={link`config/${kind}/${name}`}>Edit…</a>}>
            <ProxyProblems proxies={proxies} />
            {gateway.Status?.Conditions?.length && !gateway.Status.Conditions.some(isNoteworthy) ? (
              <StatusMark status="passing">Configuration accepted</StatusMark>
            ) : (
              <Conditions conditions={gateway.Status?.Conditions ?? []} />
            )}
            <LoadedData of={report}>
              {() => (
                <p class="soft">
                  {proxies.length > 0
                    ? `Running on ${names(
                        proxies.map(({ Node }) => Node),
                        6,
                      )}.`
                    : "No proxy of this gateway has reported."}
                </p>
              )}
            </LoadedData>
            <RelatedFindings
              matches={({ Subject, Detail }) =>
                [Subject?.Name, Subject?.Source].includes(name) &&
                !proxies.some(({ Problems }) => Problems.some((problem) => Detail.includes(problem.Detail)))
              }
            />
          </Section>
          <TimeRangeBar traffic={traffic} />
          {traffic.figures.error && <ErrorMessage error={traffic.figures.error} onRetry={traffic.figures.reload} />}
          <Section title="Request path">
            {isApi ? (
              <ApiRoutes gateway={gateway} traffic={traffic} />
            ) : (
              <RequestPath gateway={gateway} traffic={traffic} routesOf={ingressRoutes} />
            )}
          </Section>
          <ServiceCharts name={name} traffic={traffic} />
          <Section title="Certificates">
            {proxies.some((proxy) => proxy.Certificates?.length) ? (
              <GatewayCertificates proxies={proxies} />
            ) : (
              <p class="soft">No proxy of this gateway reports a certificate of a listener.</p>
            )}
          </Section>
        </>
      )}
    </LoadedData>
  );
}

function ProxyProblems({ proxies }: { proxies: readonly ObservedProxy[] }) {
  return (
    <ul class="gateway-conditions">
      {proxies.flatMap(({ Node, Problems }) =>
        Problems.map(({ Severity, Detail }) => (
          <li key={`${Node} ${Detail}`}>
            <StatusMark status={Severity === "critical" ? "critical" : "warning"}>{`On ${Node}: ${Detail}`}</StatusMark>
          </li>
        )),
      )}
    </ul>
  );
}

/** Lists the conditions that need attention. Conditions with the same type, status and message share one line. */
function Conditions({ conditions }: { conditions: readonly StatusCondition[] }) {
  const same = (a: StatusCondition, b: StatusCondition) =>
    a.Type === b.Type && a.Status === b.Status && a.Message === b.Message;
  const distinct = conditions.filter(
    (condition, index) => isNoteworthy(condition) && conditions.findIndex((other) => same(condition, other)) === index,
  );
  return (
    <ul class="gateway-conditions">
      {distinct.map((condition, index) => {
        const listeners = conditions.flatMap((other) =>
          same(condition, other) && other.Resource?.SectionName ? [other.Resource.SectionName] : [],
        );
        return (
          <li key={index}>
            <StatusMark
              status={conditionStatus(condition)}
            >{`${sentence(condition.Message)}${listeners.length > 0 ? ` (${listeners.join(", ")})` : ""}`}</StatusMark>
          </li>
        );
      })}
    </ul>
  );
}

/** Shows the request path of an API gateway, and any routes that reference the gateway but have a problem. */
function ApiRoutes({ gateway, traffic }: { gateway: GatewayEntry; traffic: ObservedTraffic }) {
  const http = useResource<RouteEntry[]>("/v1/config/http-route", ["config"]);
  const tcp = useResource<RouteEntry[]>("/v1/config/tcp-route", ["config"]);
  const bound = useResource<BoundGateway>(url`/v1/config/bound-api-gateway/${gateway.Name}`, ["config"]);
  const routes = [...(http.data ?? []), ...(tcp.data ?? [])].filter(({ Parents }) =>
    Parents?.some(({ Name }) => Name === gateway.Name),
  );
  return (
    <LoadedData
      of={{ ...http, data: http.data && tcp.data && bound.data, error: http.error ?? tcp.error ?? bound.error }}
    >
      {(bindings) => (
        <>
          <RequestPath
            gateway={gateway}
            traffic={traffic}
            routesOf={(listener) => apiRoutes(listener, bindings, routes)}
          />
          {routes.length === 0 && (
            <EmptyList
              info={http.info}
              title="This gateway has no routes"
              text="Name it in the Parents of an http-route or tcp-route entry."
              command="weft config write route.hcl"
            />
          )}
          {routes
            .filter(({ Status }) => Status?.Conditions?.some(isNoteworthy))
            .map((route) => (
              <div key={`${route.Kind} ${route.Name}`} class="gateway-route">
                <h3 class="gateway-links">
                  <EntryLink entry={route} />
                  {!gateway.Listeners?.some((listener) => apiRoutes(listener, bindings, [route]).length > 0) && (
                    <span class="soft">not attached to a listener</span>
                  )}
                </h3>
                <Conditions conditions={route.Status?.Conditions ?? []} />
              </div>
            ))}
        </>
      )}
    </LoadedData>
  );
}
