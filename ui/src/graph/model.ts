/** Metrics of one version of a service, shown as a row in the service's box. */
import { displayName, NOT_FORWARDED } from "../data/call-names";
import { kindTitle, type ServiceSummary } from "../data/catalog";
import { isFailing, isRefused, type CallRow } from "../data/calls";
import { boxOfServices, type FoldOptions } from "./fold";

export interface GraphVersion {
  name: string;
  /** Fraction of the service's requests that this version receives. */
  share: number;
  p95: number;
  failed: number;
}

export interface GraphBox {
  id: string;
  title: string;
  /** Gateway type, such as `API gateway`, or empty if the box is not a gateway. */
  gateway: string;
  /** Number of services in the box, which is more than one for a group. */
  services: number;
  /** Version rows of the box. Empty if the service has no versions or the graph is not detailed. */
  versions: GraphVersion[];
  /** Requests per second received and sent. */
  received: number;
  sent: number;
  p95: number;
  instances: number;
  critical: number;
  hasTrouble: boolean;
  hasTcp?: boolean;
}

/** An edge of the graph. It aggregates the calls between two boxes and is drawn as a bundle of parallel lines. */
export interface GraphBundle {
  key: string;
  source: string;
  target: string;
  /** The version row at which the bundle ends, or empty if it ends at the target box as a whole. */
  version: string;
  perSecond: number;
  failed: number;
  refused: number;
  rows: CallRow[];
}

export interface TrafficGraphModel {
  boxes: GraphBox[];
  bundles: GraphBundle[];
  /** Whether the graph is small enough to show metrics in each box and a rate on each bundle. */
  isDetailed: boolean;
}

/** Maximum number of services for which boxes are drawn as cards with metrics. */
export const DETAILED_MAX = 14;
/** Maximum number of version rows in a box. Rows are sorted by severity, so failing versions are always shown. */
const VERSIONS_MAX = 8;
/** Name of the row that combines the versions beyond `VERSIONS_MAX`. */
const OTHER_VERSIONS = "others";

export function graphModel(
  rows: readonly CallRow[],
  services: readonly ServiceSummary[],
  options: FoldOptions = {},
): TrafficGraphModel {
  const calls = rows.filter((row) => row.source !== "" && row.destination !== "" && row.destination !== NOT_FORWARDED);
  const boxOf = boxOfServices(calls, options);
  const isDetailed = boxOf.size <= DETAILED_MAX;
  const summaries = new Map(
    services.filter((service) => service.Kind !== "connect-proxy").map((service) => [service.Name, service]),
  );

  const boxes = new Map<string, GraphBox>();
  for (const [service, id] of boxOf) {
    const box = boxes.get(id) ?? {
      id,
      title: displayName(id).replace(/^group:/, ""),
      gateway: "",
      services: 0,
      versions: [],
      received: 0,
      sent: 0,
      p95: 0,
      instances: 0,
      critical: 0,
      hasTrouble: false,
    };
    const summary = summaries.get(service);
    if (id === service) box.gateway = kindTitle(summary?.Kind ?? "");
    box.services += 1;
    box.instances += summary?.InstanceCount ?? 0;
    box.critical += Math.min(summary?.ChecksCritical ?? 0, summary?.InstanceCount ?? 0);
    boxes.set(id, box);
  }
  const bundles = new Map<string, GraphBundle>();
  for (const row of calls) {
    const [source, target] = [boxes.get(boxOf.get(row.source) ?? ""), boxes.get(boxOf.get(row.destination) ?? "")];
    if (!source || !target) continue;
    const version = isDetailed ? versionRow(target, row.subset) : "";
    addFigures(source, target, row, version);
    if (source === target && row.source !== row.destination) continue;
    const key = `${source.id} ${target.id} ${version}`;
    const bundle = bundles.get(key) ?? {
      key,
      source: source.id,
      target: target.id,
      version,
      perSecond: 0,
      failed: 0,
      refused: 0,
      rows: [],
    };
    const perSecond = bundle.perSecond + row.perSecond;
    const weight = perSecond > 0 ? row.perSecond / perSecond : 1;
    bundle.failed += (row.failed - bundle.failed) * weight;
    bundle.refused += (row.refused - bundle.refused) * weight;
    bundle.perSecond = perSecond;
    bundle.rows.push(row);
    bundles.set(key, bundle);
  }
  for (const box of boxes.values()) {
    for (const version of box.versions) version.share /= box.versions.length > 0 && box.received > 0 ? box.received : 1;
    box.versions.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
  }
  return { boxes: [...boxes.values()], bundles: [...bundles.values()], isDetailed };
}

function versionRow({ versions }: GraphBox, subset: string): string {
  const hasRow = subset === "" || versions.length < VERSIONS_MAX || versions.some(({ name }) => name === subset);
  return hasRow ? subset : OTHER_VERSIONS;
}

function addFigures(source: GraphBox, target: GraphBox, row: CallRow, name: string): void {
  if (row.isTcp) source.hasTcp = target.hasTcp = true;
  source.sent += row.perSecond;
  source.hasTrouble ||= isRefused(row);
  target.hasTrouble ||= isFailing(row) || isRefused(row);
  // Refused requests never reach the service.
  if (row.refused > 0.995) return;
  target.received += row.perSecond;
  // If all requests fail, the latency may be that of the proxy's own errors.
  if (row.failed < 1) target.p95 = Math.max(target.p95, row.p95);
  if (name === "") return;
  let version = target.versions.find((other) => other.name === name);
  if (!version) target.versions.push((version = { name, share: 0, p95: 0, failed: 0 }));
  version.share += row.perSecond;
  version.p95 = Math.max(version.p95, row.p95);
  version.failed = Math.max(version.failed, row.failed);
}
