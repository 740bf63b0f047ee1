/** Types for the responses of `/v1/health/*`, and helpers that combine instances with their checks and proxies. */
import { count, duration } from "../../core/format";
import type { HealthCheck, ServiceInstance } from "../../data/catalog";
import { worstStatus } from "../../data/catalog";
import type { ObservedProxy } from "../../data/observations";

export interface ProxyUpstream {
  DestinationName: string;
  DestinationType?: string;
  LocalBindAddress?: string;
  LocalBindPort?: number;
  LocalBindSocketPath?: string;
}

/** A path of the application that the proxy serves without mutual TLS. */
export interface ExposedPath {
  Path: string;
  ListenerPort: number;
  LocalPathPort: number;
  Protocol?: string;
}

export interface RegisteredService extends ServiceInstance {
  TaggedAddresses?: Readonly<Record<string, { Address: string; Port: number }>>;
  CreateIndex?: number;
  Weights?: { Passing: number; Warning: number };
  Connect?: { Native?: boolean };
  Proxy?: {
    DestinationServiceID?: string;
    DestinationServiceName?: string;
    Upstreams?: readonly ProxyUpstream[];
    Expose?: { Checks?: boolean; Paths?: readonly ExposedPath[] };
  };
}

/** An element of the responses of `/v1/health/service/NAME` and `/v1/health/connect/NAME`. */
export interface InstanceHealth {
  Node: { Node: string; Address: string; Meta?: Readonly<Record<string, string>> | null };
  Service: RegisteredService;
  Checks: readonly HealthCheck[];
}

/** An instance, with the sidecar proxy that serves it. */
export interface InstanceRow {
  /** `NODE/ID`, the format in which routes list their instances. */
  key: string;
  node: string;
  /** The node whose agent runs the proxy. It differs from `node` for pods, which are registered on a virtual node. */
  agentNode: string;
  /** Pod name as `NAMESPACE/NAME`, or `undefined` if the instance is not a pod. */
  pod: string | undefined;
  service: RegisteredService;
  /** Address and port of the instance. The address falls back to the node's address. */
  address: string;
  /** Checks of the node, the instance and its proxy. */
  checks: readonly HealthCheck[];
  status: string;
  sidecar: RegisteredService | undefined;
  proxy: ObservedProxy | undefined;
}

export function instanceRows(
  instances: readonly InstanceHealth[],
  sidecars: readonly InstanceHealth[],
  proxies: readonly ObservedProxy[],
): InstanceRow[] {
  const bySubject = new Map(
    sidecars.map((sidecar) => [`${sidecar.Node.Node}/${sidecar.Service.Proxy?.DestinationServiceID ?? ""}`, sidecar]),
  );
  const observed = new Map(proxies.map((proxy) => [`${proxy.Node}/${proxy.ID}`, proxy]));
  return instances.map(({ Node, Service, Checks }) => {
    const key = `${Node.Node}/${Service.ID}`;
    const sidecar = bySubject.get(key);
    // Skip alias checks, which only mirror the status of the instance.
    const ofProxy = sidecar?.Checks.filter((check) => check.ServiceID !== "" && check.Type !== "alias") ?? [];
    const checks = [...Checks, ...ofProxy];
    const pod = Node.Meta?.["weft-cluster"] && Service.Meta["pod-name"];
    const agentNode = pod ? Node.Node.replace(/-virtual$/, "") : Node.Node;
    return {
      key,
      node: Node.Node,
      agentNode,
      pod: pod ? `${Service.Meta["k8s-namespace"] ?? ""}/${pod}` : undefined,
      service: Service,
      address: withPort(Service.Address || Node.Address, Service.Port),
      checks,
      status: statusOf(checks),
      sidecar: sidecar?.Service,
      // A gateway has no sidecar because it is a proxy itself.
      proxy: observed.get(`${agentNode}/${sidecar?.Service.ID ?? Service.ID}`),
    };
  });
}

/** Joins an address and a port. IPv6 addresses are enclosed in brackets. */
export function withPort(address: string, port: number | undefined): string {
  if (!port) return address;
  return `${address.includes(":") ? `[${address}]` : address}:${port}`;
}

export const isMaintenance = (check: HealthCheck) => /^_(node|service)_maintenance/.test(check.CheckID);

/** Returns the worst check status, or `maintenance` in maintenance mode, which is not treated as a failure. */
export function statusOf(checks: readonly HealthCheck[]): string {
  return checks.some(isMaintenance) ? "maintenance" : worstStatus(checks.map((check) => check.Status));
}

const ORDER = ["critical", "warning", "maintenance", "passing"];
export const byStatus = (a: { status: string }, b: { status: string }) =>
  ORDER.indexOf(a.status) - ORDER.indexOf(b.status);

/** Returns whether an instance receives traffic. DNS and the mesh also use instances with warnings. */
export const isInService = (row: { status: string }) => row.status === "passing" || row.status === "warning";

/** Number of rows by status, for the filter. */
export function statusCounts(rows: readonly { status: string }[]): Record<string, number> {
  return Object.fromEntries(ORDER.map((status) => [status, rows.filter((row) => row.status === status).length]));
}

/** A proxy that lags by less than this time is still considered up to date. */
const APPLYING_MILLIS = 5_000;

/** Returns a short description of a proxy's state and the matching `StatusMark` status. */
export function proxyState(row: Pick<InstanceRow, "sidecar" | "proxy">): { status: string; text: string } | undefined {
  const { sidecar, proxy } = row;
  if (!proxy) return sidecar && { status: "unknown", text: "not reported" };
  if (proxy.CarriedBy === "" && proxy.LeafExpiresMillis === 0) return { status: "warning", text: "no certificate" };
  if (proxy.BehindMillis >= APPLYING_MILLIS)
    return { status: "warning", text: `${duration(proxy.BehindMillis)} behind` };
  if (proxy.Problems.length > 0) return { status: "warning", text: count(proxy.Problems.length, "problem") };
  return { status: "passing", text: proxy.CarriedBy === "" ? "current" : `run by ${proxy.CarriedBy}` };
}
