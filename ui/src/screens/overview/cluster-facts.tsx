import type { ComponentChildren } from "preact";

import { expiredCertificate } from "../../components/expiry";
import { useResource } from "../../core/resource";
import { link } from "../../core/router";
import type { AutopilotState, CatalogOverview } from "../../data/catalog";
import type { ProxyReport } from "../../data/observations";
import { useCanaries } from "../canary/canary";
import { isActive } from "../canary/canary-status";
import { isUnhealthy } from "../diagnostics/server-rows";

/** A proxy that lags by less than this time is still considered up to date. */
const APPLYING_MILLIS = 5_000;

/** Returns the items of the cluster summary line. Items that the token may not read are omitted. */
export function useClusterFacts(): ComponentChildren[] {
  const autopilot = useResource<AutopilotState>(
    "/v1/operator/autopilot/state",
    ["leader", "nodes", "checks", "traffic"],
    { atMostEveryMillis: 3_000 },
  ).data;
  const catalog = useResource<CatalogOverview>("/v1/internal/ui/catalog-overview", ["nodes", "checks"], {
    atMostEveryMillis: 5_000,
  }).data;
  const report = useResource<ProxyReport>("/v1/internal/ui/proxies", ["proxies"]).data;
  const canaries = useCanaries().filter(isActive);
  const servers = Object.values(autopilot?.Servers ?? {});
  const leader = servers.find((server) => server.Status === "leader");
  const healthy = servers.filter((server) => !isUnhealthy(server)).length;
  const proxies = report?.Proxies ?? [];
  const current = proxies.filter((proxy) => proxy.BehindMillis < APPLYING_MILLIS).length;
  const nodes = catalog?.Nodes[0];
  return [
    servers.length > 0 && (
      <a href={link`overview/server-status`}>
        {shareOf(healthy, servers.length, "server", "servers")}, {leader ? `leader ${leader.Name}` : "no leader"}
      </a>
    ),
    nodes && <a href={link`nodes`}>{shareOf(nodes.Total - nodes.Critical, nodes.Total, "node", "nodes")}</a>,
    proxies.length > 0 && (
      <a href={link`proxies`}>
        {shareOf(current, proxies.length, "proxy has", "proxies have")} the latest configuration
      </a>
    ),
    expiredCertificate(proxies),
    ...canaries.map(({ Service, Step, Steps }) => (
      <a key={Service} href={link`services/${Service}/canary`}>
        canary of {Service} at step <b>{`${Step} of ${Steps.length}`}</b>
      </a>
    )),
  ];
}

/** Formats a count such as `2 of 3 servers` or `1 server`. */
function shareOf(part: number, all: number, one: string, many: string) {
  return (
    <>
      <b>{part === all && all === 1 ? 1 : `${part} of ${all}`}</b> {all === 1 ? one : many}
    </>
  );
}
