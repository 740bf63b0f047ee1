/** Leaf certificates, from what proxies use and what the leader has signed. */
import type { ObservedProxy } from "../../data/observations";

/** `GET /v1/operator/ca/leaves` */
export interface IssuedLeaves {
  /** Earlier certificates are not known to the leader. */
  Since: string;
  Leaves: readonly { Node: string; Service: string; SerialNumber: string; ValidBefore: string; RootID: string }[];
}

/** `GET /v1/connect/ca/roots` */
export interface TrustedRoots {
  ActiveRootID: string;
  TrustDomain: string;
  Roots: readonly TrustedRoot[];
  /** Earlier certificates of these services are refused. */
  CutOffs?: readonly { SpiffeID: string; NotIssuedBefore: number }[];
}

export interface TrustedRoot {
  ID: string;
  Name: string;
  NotBefore: string;
  NotAfter: string;
  Active: boolean;
  RotatedOutAt?: string;
}

export interface LeafCertificate {
  node: string;
  service: string;
  serial: string;
  expiresMillis: number;
  /** Empty: not known. */
  rootId: string;
  /** A proxy has reported that it uses it. */
  isUsed: boolean;
}

/** One row for each service and node, the soonest expiry first. */
export function leafCertificates(
  proxies: readonly ObservedProxy[],
  issued: IssuedLeaves | undefined,
): LeafCertificate[] {
  const key = (node: string, service: string) => `${node} ${service}`.toLowerCase();
  const rows = new Map<string, LeafCertificate>();
  for (const leaf of issued?.Leaves ?? []) {
    rows.set(key(leaf.Node, leaf.Service), {
      node: leaf.Node,
      service: leaf.Service,
      serial: leaf.SerialNumber,
      expiresMillis: Date.parse(leaf.ValidBefore),
      rootId: leaf.RootID,
      isUsed: false,
    });
  }
  for (const proxy of proxies) {
    if (!proxy.LeafExpiresMillis) continue;
    const known = rows.get(key(proxy.Node, proxy.Service));
    const rootId = known?.serial === proxy.LeafSerial ? known.rootId : "";
    rows.set(key(proxy.Node, proxy.Service), {
      node: proxy.Node,
      service: proxy.Service,
      serial: proxy.LeafSerial,
      expiresMillis: proxy.LeafExpiresMillis,
      rootId,
      isUsed: true,
    });
  }
  return [...rows.values()].sort((a, b) => a.expiresMillis - b.expiresMillis || a.service.localeCompare(b.service));
}

const UNITS: Record<string, number> = { h: 3_600_000, m: 60_000, s: 1_000 };

/** A duration of the CA's settings, such as `72h` or `1h30m`; 0: it cannot be read. */
export function parseDuration(text: string): number {
  return [...text.matchAll(/([\d.]+)(h|m|s)/g)].reduce(
    (sum, [, value, unit]) => sum + Number(value) * (UNITS[unit ?? ""] ?? 0),
    0,
  );
}

/** Agents renew a certificate before half of its lifetime has passed. With less than this share left, they do not. */
const RENEWED_SHARE = 0.45;

/** `expired`, `late` if it is not renewed in time, or `valid`. */
export function leafState(
  { expiresMillis }: LeafCertificate,
  lifetimeMillis: number,
  now = Date.now(),
): "expired" | "late" | "valid" {
  if (expiresMillis <= now) return "expired";
  return expiresMillis - now < RENEWED_SHARE * lifetimeMillis ? "late" : "valid";
}
