import { LoadedData } from "../../components/loaded-data";
import { Section } from "../../components/page";
import { StatusMark } from "../../components/status";
import { names, sentence } from "../../core/format";
import { url } from "../../core/paths";
import { useResource } from "../../core/resource";
import { link } from "../../core/router";
import { isWildcard, splitKey } from "../../core/service-name";
import type { ObservedProxy, ProxyReport } from "../../data/observations";
import { GatewayCertificates } from "./certificate-list";
import { conditionStatus, matchesText, shareText, type BoundGateway, type EntryReference, type GatewayEntry, type GatewayListener, type RouteEntry, type RouteTarget, type StatusCondition } from "./gateway-entry";
import "./gateway.css";

/** What an API or ingress gateway serves: its status, listeners, routes and certificates. */
export function GatewayDetails({ name, kind }: { name: string; kind: string }) {
  const entry = useResource<GatewayEntry>(url`/v1/config/${kind}/${name}`, ["config"]);
  const report = useResource<ProxyReport>("/v1/internal/ui/proxies", ["proxies"]);
  const proxies = report.data?.Proxies.filter((proxy) => proxy.Service === name) ?? [];
  const isApi = kind === "api-gateway";
  return (
    <LoadedData of={entry} empty={{ title: `There is no ${kind} entry ${name}`, text: "The gateway listens once that entry names its ports.", command: "weft config write gateway.hcl" }}>
      {(gateway) => (
        <>
          <Section title="Status" aside={<a href={link`config/${kind}/${name}`}>Edit…</a>}>
            <ProxyProblems proxies={proxies} />
            <Conditions conditions={gateway.Status?.Conditions ?? []} />
            <LoadedData of={report}>{() => <p class="soft">{proxies.length > 0 ? `It runs on ${names(proxies.map(({ Node }) => Node), 6)}.` : "No proxy of this gateway has reported."}</p>}</LoadedData>
          </Section>
          <Section title="Listeners">
            <ul class="gateway-rows">
              {gateway.Listeners?.map((listener, index) => <Listener key={index} listener={listener} gateway={gateway} />)}
            </ul>
          </Section>
          <Section title="Routes">{isApi ? <ApiRoutes gateway={name} /> : <IngressRoutes listeners={gateway.Listeners ?? []} />}</Section>
          <Section title="Certificates">
            {proxies.some((proxy) => proxy.Certificates?.length) ? <GatewayCertificates proxies={proxies} /> : <p class="soft">No proxy of this gateway reports a certificate of a listener.</p>}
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

/** The servers' conditions. Those with the same words are one line. */
function Conditions({ conditions }: { conditions: readonly StatusCondition[] }) {
  const same = (a: StatusCondition, b: StatusCondition) => a.Type === b.Type && a.Status === b.Status && a.Message === b.Message;
  const distinct = conditions.filter((condition, index) => conditions.findIndex((other) => same(condition, other)) === index);
  return (
    <ul class="gateway-conditions">
      {distinct.map((condition, index) => {
        const listeners = conditions.flatMap((other) => (same(condition, other) && other.Resource?.SectionName ? [other.Resource.SectionName] : []));
        return (
          <li key={index}>
            <StatusMark status={conditionStatus(condition)}>{`${sentence(condition.Message)}${listeners.length > 0 ? ` (${listeners.join(", ")})` : ""}`}</StatusMark>
          </li>
        );
      })}
    </ul>
  );
}

const EntryLink = ({ entry: { Kind, Name } }: { entry: EntryReference }) => <a href={link`config/${Kind}/${Name}`}>{`${Kind} ${Name}`}</a>;

function Listener({ listener: { Name, Hostname, Port, Protocol, TLS }, gateway }: { listener: GatewayListener; gateway: GatewayEntry }) {
  const certificates = TLS?.Certificates ?? [];
  const hasTls = certificates.length > 0 || (TLS?.Enabled ?? gateway.TLS?.Enabled);
  return (
    <li>
      <b>{Name ? `${Name}, port ${Port}` : `port ${Port}`}</b>
      <span>
        {Protocol} {hasTls ? "with" : "without"} TLS{Hostname && Hostname !== "*" ? `, for ${Hostname}` : ""}
      </span>
      <span class="gateway-links">
        {certificates.map((certificate) => <EntryLink key={certificate.Name} entry={certificate} />)}
      </span>
    </li>
  );
}

/** All routes that name the gateway, also those that it does not serve. */
function ApiRoutes({ gateway }: { gateway: string }) {
  const http = useResource<RouteEntry[]>("/v1/config/http-route", ["config"]);
  const tcp = useResource<RouteEntry[]>("/v1/config/tcp-route", ["config"]);
  const bound = useResource<BoundGateway>(url`/v1/config/bound-api-gateway/${gateway}`, ["config"]).data;
  const listenersOf = ({ Kind, Name }: RouteEntry) => (bound?.Listeners ?? []).filter(({ Routes }) => Routes?.some((route) => route.Kind === Kind && route.Name === Name)).map((listener) => listener.Name);
  const routes = http.data && tcp.data && [...http.data, ...tcp.data].filter(({ Parents }) => Parents?.some(({ Name }) => Name === gateway));
  return (
    <LoadedData of={{ ...http, data: routes, error: http.error ?? tcp.error }} empty={{ title: "No route names this gateway", text: "An http-route or tcp-route entry names it in Parents.", command: "weft config write route.hcl" }}>
      {(rows) => rows.map((route) => <ApiRoute key={`${route.Kind} ${route.Name}`} route={route} listeners={bound && listenersOf(route)} />)}
    </LoadedData>
  );
}

function ApiRoute({ route, listeners }: { route: RouteEntry; listeners: readonly string[] | undefined }) {
  const rules = route.Rules?.map(({ Matches, Services }) => ({ requests: matchesText(Matches ?? []), Services })) ?? [{ requests: "all connections", Services: route.Services }];
  return (
    <div class="gateway-route">
      <h3 class="gateway-links">
        <EntryLink entry={route} />
        <span class="soft">
          {listeners && (listeners.length > 0 ? `on ${names(listeners, 6)}` : "on no listener")}
          {route.Hostnames?.length ? `, for ${names(route.Hostnames, 6)}` : ""}
        </span>
      </h3>
      <Conditions conditions={route.Status?.Conditions ?? []} />
      <ul class="gateway-rows">
        {rules.map(({ requests, Services }, index) => <Rule key={index} requests={requests} targets={Services ?? []} />)}
      </ul>
    </div>
  );
}

function IngressRoutes({ listeners }: { listeners: readonly GatewayListener[] }) {
  return (
    <ul class="gateway-rows">
      {listeners.flatMap(({ Port, Services }) => (Services ?? []).map(({ Name, Hosts }) => <Rule key={`${Port} ${Name}`} requests={[`port ${Port}`, ...(Hosts ?? [])].join(", ")} targets={[{ Name }]} />))}
    </ul>
  );
}

function Rule({ requests, targets }: { requests: string; targets: readonly RouteTarget[] }) {
  return (
    <li>
      <span>{requests}</span>
      <span class="gateway-links">
        {targets.map((target) => (
          <span key={target.Name}>
            → {isWildcard(target.Name) ? `all services${target.Name === "*" ? "" : ` of ${splitKey(target.Name).namespace}`}` : <a href={link`services/${target.Name}`}>{target.Name}</a>} {shareText(target, targets)}
          </span>
        ))}
        {targets.length === 0 && <span class="soft">no service</span>}
      </span>
    </li>
  );
}
