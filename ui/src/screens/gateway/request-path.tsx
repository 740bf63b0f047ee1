import { CallErrors, StatusCodes } from "../../components/call-columns";
import { explainCall } from "../../components/why-panel";
import { count, latency, names, rate } from "../../core/format";
import { link } from "../../core/router";
import { isWildcard, splitKey } from "../../core/service-name";
import { CLIENTS, NOT_FORWARDED } from "../../data/call-names";
import { allCalls, callKey, totalRow } from "../../data/calls";
import type { ObservedTraffic } from "../../data/use-traffic";
import { shareText, type EntryReference, type GatewayEntry, type GatewayListener } from "./gateway-entry";
import type { ListenerRoute, ListenerRule } from "./listener-routes";

interface GatewayProps {
  gateway: GatewayEntry;
  traffic: ObservedTraffic;
}

export const EntryLink = ({ entry: { Kind, Name } }: { entry: EntryReference }) => (
  <a href={link`config/${Kind}/${Name}`}>{`${Kind} ${Name}`}</a>
);

/**
 * Shows the path of a request through a gateway (listener, host, route and service), with metrics for the selected
 * time range.
 */
export function RequestPath({
  gateway,
  traffic,
  routesOf,
}: GatewayProps & { routesOf: (listener: GatewayListener) => ListenerRoute[] }) {
  const { figures, rows, period } = traffic;
  return (
    <>
      {figures.data?.Clients && (
        <p class="gateway-total">
          <a href={link`traffic?source=${CLIENTS}&destination=${gateway.Name}`}>Outside clients</a>
          <Figures source={CLIENTS} destination={gateway.Name} traffic={traffic} />
        </p>
      )}
      <div class="gateway-columns" aria-hidden="true">
        {["Listener", "Host", "Route", "Service"].map((title) => (
          <span key={title}>{title}</span>
        ))}
      </div>
      <ul class="gateway-path" aria-label="Listeners">
        {gateway.Listeners?.map((listener, index) => (
          <li key={index}>
            <Listener listener={listener} gateway={gateway} />
            <Routes routes={routesOf(listener)} gateway={gateway} traffic={traffic} />
          </li>
        ))}
      </ul>
      {rows.some(({ key }) => key === callKey(gateway.Name, NOT_FORWARDED)) && (
        <p class="gateway-total">
          <a href={link`traffic?source=${gateway.Name}&destination=${NOT_FORWARDED}`}>
            Not forwarded (no route, redirects)
          </a>
          <Figures source={gateway.Name} destination={NOT_FORWARDED} traffic={traffic} />
        </p>
      )}
      <p class="gateway-note">
        Figures cover the {period}. They are per service: routes to the same service show the same total.
      </p>
    </>
  );
}

function Listener({
  listener: { Name, Port, Protocol, TLS },
  gateway,
}: {
  listener: GatewayListener;
  gateway: GatewayEntry;
}) {
  const certificates = TLS?.Certificates ?? [];
  const hasTls = certificates.length > 0 || (TLS?.Enabled ?? gateway.TLS?.Enabled);
  return (
    <div class="gateway-step">
      <b>{Name ? `${Name}, port ${Port}` : `port ${Port}`}</b>
      <span class="soft">
        {Protocol.toUpperCase()} {hasTls ? "with" : "without"} TLS
      </span>
      {!hasTls && Protocol !== "tcp" && gateway.Meta?.["weft-https-redirect"] === "true" && (
        <span class="soft">redirects hosts that have HTTPS</span>
      )}
      {certificates.map((certificate) => (
        <EntryLink key={certificate.Name} entry={certificate} />
      ))}
    </div>
  );
}

function Routes({ routes, ...shared }: GatewayProps & { routes: readonly ListenerRoute[] }) {
  return (
    <ul aria-label="Hosts">
      {routes.length === 0 && (
        <li>
          <div class="gateway-step soft">no route</div>
        </li>
      )}
      {routes.map(({ hosts, entry, rules }, index) => (
        <li key={index}>
          <div class="gateway-step">{names(hosts, 6) || "any host"}</div>
          <ul aria-label="Rules">
            {rules.map((rule, position) => (
              <li key={position}>
                <div class="gateway-step">
                  <b>{rule.requests}</b>
                  {rule.rewrite && <span class="soft">rewritten to {rule.rewrite}</span>}
                  {entry && <EntryLink entry={entry} />}
                </div>
                <Targets rule={rule} {...shared} />
              </li>
            ))}
          </ul>
        </li>
      ))}
    </ul>
  );
}

function Targets({ rule: { redirect, targets }, gateway, traffic }: GatewayProps & { rule: ListenerRule }) {
  if (redirect !== undefined) return <div class="gateway-step">redirect to {redirect || "the same address"}</div>;
  if (targets.length === 0) return <div class="gateway-step soft">no service</div>;
  return (
    <ul aria-label="Services">
      {targets.map((target, index) => (
        <li key={index} class="gateway-step">
          {isWildcard(target.Name) ? (
            `all services${target.Name === "*" ? "" : ` of ${splitKey(target.Name).namespace}`}`
          ) : (
            <>
              <span class="gateway-service">
                <a href={link`services/${target.Name}`}>{target.Name}</a> {shareText(target, targets)}
                <button
                  type="button"
                  class="plain"
                  aria-label={`Why? ${gateway.Name} calls ${target.Name}`}
                  onClick={() => explainCall({ source: gateway.Name, destination: target.Name })}
                >
                  Why?
                </button>
              </span>
              <Figures source={gateway.Name} destination={target.Name} traffic={traffic} />
            </>
          )}
        </li>
      ))}
    </ul>
  );
}

function Figures({
  source,
  destination,
  traffic: { figures, rows },
}: {
  source: string;
  destination: string;
  traffic: ObservedTraffic;
}) {
  if (!figures.data || figures.error) return <span class="soft">{figures.error ? "traffic unknown" : "…"}</span>;
  const call = allCalls(figures.data).find(
    ({ Source, Destination }) => Source === source && Destination === destination,
  );
  const row = call ? totalRow(call) : rows.find(({ key }) => key === callKey(source, destination));
  if (!row) return <span class="soft">no requests reported</span>;
  return (
    <span class="gateway-figures">
      <span>{rate(row.perSecond)}/s</span>
      <CallErrors row={row} />
      {row.p95 > 0 && <span>p95 {latency(row.p95)}</span>}
      {call?.Statuses && <StatusCodes row={row} max={4} />}
      {call?.FailedConnections ? (
        <span class="soft">{count(call.FailedConnections, "connection")} failed before a request</span>
      ) : null}
    </span>
  );
}
