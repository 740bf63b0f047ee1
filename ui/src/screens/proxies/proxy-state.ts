/** Derives findings (problems and their remedies) from the state that a proxy reports. */
import { duration } from "../../core/format";
import type { ObservedProxy } from "../../data/observations";

export interface ProxyFinding {
  status: "critical" | "warning";
  /** Short text for lists, such as `8 s behind`. */
  short: string;
  text: string;
  remedy?: string;
  /** Reason code, as accepted by `weft explain`. */
  reason?: string;
}

/** A proxy that lags by less than this time is still considered up to date. */
const APPLYING_MILLIS = 5_000;

/** Returns all problems of a proxy, most severe first. */
export function proxyFindings(proxy: ObservedProxy, now = Date.now()): ProxyFinding[] {
  const isOwn = proxy.CarriedBy === "";
  const findings = proxy.Problems.map(({ Severity, Detail, Reason }): ProxyFinding => ({
    status: Severity === "critical" ? "critical" : "warning",
    short: Detail,
    text: Detail,
    reason: Reason,
  }));
  // Third-party proxies report neither certificates nor intentions, and mesh gateways have no certificate.
  if (isOwn && proxy.LeafExpiresMillis !== undefined && proxy.LeafExpiresMillis < now)
    findings.push(certificateFinding(proxy));
  if (isOwn && !proxy.IntentionsKnown) {
    findings.push({
      status: "critical",
      short: "no intentions",
      text: "It has not received the intentions yet, and refuses all callers.",
      remedy: "check that there is a leader with weft operator raft list-peers",
    });
  }
  if (proxy.BehindMillis >= APPLYING_MILLIS) findings.push(lagFinding(proxy));
  return findings.sort((a, b) => (a.status === b.status ? 0 : a.status === "critical" ? -1 : 1));
}

function certificateFinding({ LeafExpiresMillis }: ObservedProxy): ProxyFinding {
  const remedy = "find the reason with weft ca status and weft monitor (leaf.*)";
  return LeafExpiresMillis === 0
    ? {
        status: "critical",
        short: "no certificate",
        text: "It has no certificate yet, so it can neither call nor be called.",
        remedy,
      }
    : {
        status: "critical",
        short: "certificate expired",
        text: "Its certificate has expired, so other proxies refuse it.",
        remedy,
      };
}

function lagFinding({ Node, WantedIndex, AppliedIndex, SettledIndex, BehindMillis }: ObservedProxy): ProxyFinding {
  const time = duration(BehindMillis);
  const why =
    AppliedIndex < WantedIndex
      ? `Its process has not applied its new configuration: it wants index ${WantedIndex}, and has ${AppliedIndex}.`
      : `The agent on ${Node} has received the catalog only up to index ${SettledIndex}.`;
  return {
    status: "warning",
    short: `${time} behind`,
    text: `It lacks changes of the last ${time}. ${why}`,
    remedy: `find the reason on ${Node} with weft monitor`,
  };
}

export function proxyStatus(findings: readonly ProxyFinding[]): string {
  return findings[0]?.status ?? "passing";
}

/** Returns the number of proxies per version, most frequent first. */
export function versionCounts(proxies: readonly ObservedProxy[]): [version: string, count: number][] {
  const counts = new Map<string, number>();
  for (const { Version } of proxies) if (Version) counts.set(Version, (counts.get(Version) ?? 0) + 1);
  return [...counts].sort(([, a], [, b]) => b - a);
}
