/** Builds the list of leaf certificates from proxy reports and from the leader's record of issued certificates. */
import type { ObservedProxy } from "../../data/observations";

/** Response of `GET /v1/operator/ca/leaves`. */
export interface IssuedLeaves {
  /** Start of the leader's record. Certificates issued before this time are not listed. */
  Since: string;
  Leaves: readonly { Node: string; Service: string; SerialNumber: string; ValidBefore: string; RootID: string }[];
}

/** Response of `GET /v1/connect/ca/roots`. */
export interface TrustedRoots {
  ActiveRootID: string;
  TrustDomain: string;
  Roots: readonly TrustedRoot[];
  /** Revocations by service. Certificates issued before `NotIssuedBefore` are refused. */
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
  /** Id of the issuing root, or empty if unknown. */
  rootId: string;
  /** Whether a proxy reports that it uses this certificate. */
  isUsed: boolean;
}

/** Returns one row per service and node, sorted by earliest expiry. */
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

/** Parses a duration such as `72h` or `1h30m` into milliseconds. Returns 0 if the text is invalid. */
export function parseDuration(text: string): number {
  return [...text.matchAll(/([\d.]+)(h|m|s)/g)].reduce(
    (sum, [, value, unit]) => sum + Number(value) * (UNITS[unit ?? ""] ?? 0),
    0,
  );
}

/**
 * Renewal is overdue when less than this fraction of the lifetime remains. Agents normally renew a certificate
 * before half of its lifetime has passed.
 */
const RENEWED_SHARE = 0.45;

/** Returns `expired`, `late` if the renewal is overdue, or `valid`. */
export function leafState(
  { expiresMillis }: LeafCertificate,
  lifetimeMillis: number,
  now = Date.now(),
): "expired" | "late" | "valid" {
  if (expiresMillis <= now) return "expired";
  return expiresMillis - now < RENEWED_SHARE * lifetimeMillis ? "late" : "valid";
}
