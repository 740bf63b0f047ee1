/** Converts the routes of API and ingress gateway listeners to a common format. */
import { DEFAULT_NAMESPACE, splitKey } from "../../core/service-name";
import {
  matchesText,
  type AddressChange,
  type BoundGateway,
  type GatewayListener,
  type RouteEntry,
  type RouteRule,
  type RouteTarget,
} from "./gateway-entry";

export interface ListenerRoute {
  /** Hosts that the route serves. An empty list matches any host. */
  hosts: readonly string[];
  /** The route's config entry. Absent for ingress gateways, which have no route entries. */
  entry?: RouteEntry;
  rules: ListenerRule[];
}

export interface ListenerRule {
  requests: string;
  /** The URL parts that the rewrite filter replaces, or `undefined` if the rule has no such filter. */
  rewrite?: string;
  redirect?: string;
  targets: readonly RouteTarget[];
}

/** Returns the routes that are bound to a listener of an API gateway. */
export function apiRoutes(
  listener: GatewayListener,
  bound: BoundGateway,
  routes: readonly RouteEntry[],
): ListenerRoute[] {
  const references = bound.Listeners?.find(({ Name }) => Name === listener.Name)?.Routes ?? [];
  return routes
    .filter((route) => references.some(({ Kind, Name }) => Kind === route.Kind && Name === route.Name))
    .map((entry) => ({
      entry,
      hosts: commonHosts(listener.Hostname ?? "", entry.Hostnames ?? []),
      rules: entry.Rules?.map(ruleOf) ?? [{ requests: "all connections", targets: entry.Services ?? [] }],
    }));
}

export function ingressRoutes({ Protocol, Services }: GatewayListener): ListenerRoute[] {
  const isTcp = Protocol === "tcp";
  return (Services ?? []).map(({ Name, Hosts }) => ({
    hosts: Hosts?.length ? Hosts : isTcp ? [] : [defaultHost(Name)],
    rules: [{ requests: isTcp ? "all connections" : "all requests", targets: [{ Name }] }],
  }));
}

function defaultHost(service: string): string {
  const { namespace, name } = splitKey(service);
  return namespace === DEFAULT_NAMESPACE ? `${name}.ingress.*` : `${name}.ingress.${namespace}.*`;
}

/** Returns the hosts that both a listener and its route accept. */
export function commonHosts(ofListener: string, ofRoute: readonly string[]): readonly string[] {
  if (ofListener === "" || ofListener === "*") return ofRoute;
  if (ofRoute.length === 0) return [ofListener];
  const covers = (pattern: string, host: string) =>
    pattern === host || (pattern.startsWith("*") && host.endsWith(pattern.slice(1)));
  const own = ofListener.toLowerCase();
  return [
    ...new Set(
      ofRoute
        .map((host) => host.toLowerCase())
        .flatMap((host) => (covers(own, host) ? [host] : covers(host, own) ? [own] : [])),
    ),
  ];
}

function ruleOf({ Matches, Filters, Services }: RouteRule): ListenerRule {
  return {
    requests: matchesText(Matches ?? []),
    ...(Filters?.URLRewrite && { rewrite: addressText(Filters.URLRewrite) }),
    ...(Filters?.RequestRedirect && { redirect: addressText(Filters.RequestRedirect) }),
    targets: Services ?? [],
  };
}

function addressText({ Scheme, Hostname = "", Port, Path, FullPath = "" }: AddressChange): string {
  return `${Scheme ? `${Scheme}://${Hostname || "*"}` : Hostname}${Port ? `:${Port}` : ""}${Path ? `${Path}*` : FullPath}`;
}
