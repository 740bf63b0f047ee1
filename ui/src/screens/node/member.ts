/** Describes the state of a node in this agent's gossip pool. */
import { duration, names } from "../../core/format";

/** An element of the response of `/v1/agent/members?why`. */
export interface PoolMember {
  Name: string;
  /** Gossip status: 1 is alive, 2 is leaving, 3 is left and 4 is failed. */
  Status: number;
  Tags: Readonly<Record<string, string>>;
  Why?: MemberDiagnosis;
}

/** Details of a member's gossip state. Durations are strings such as `1m2.5s`. */
interface MemberDiagnosis {
  /** Time since the member entered its current state. */
  Since: string;
  Suspected: boolean;
  AccusedBy: readonly { Node: string; Ago: string }[];
  FailsIn?: string;
  RTT?: string;
  ClockAhead?: string;
  /** Addresses of other nodes with the same name. */
  Rivals: readonly string[];
}

export interface MemberState {
  /** A `StatusMark` status. */
  status: string;
  text: string;
  /** Whether the node has failed, has left or has no agent, and can therefore be removed. */
  isGone: boolean;
}

const UNITS: Record<string, number> = { h: 3_600_000, m: 60_000, s: 1_000, ms: 1, µs: 0.001, ns: 0.000_001 };

/** Parses a duration such as `1h2m3.5s` or `245µs` into milliseconds. */
export function parseDuration(text: string): number {
  const parts = [...text.matchAll(/([\d.]+)(ms|µs|ns|h|m|s)/g)];
  const sum = parts.reduce((total, [, value, unit]) => total + Number(value) * (UNITS[unit ?? ""] ?? 0), 0);
  return text.startsWith("-") ? -sum : sum;
}

/** Clock skew above this limit causes a warning, because it affects log timestamps and certificate validity. */
const CLOCK_MILLIS_MAX = 2_000;

/**
 * Describes the state of a node in one sentence. `hadAgent` is true if the node has an agent health check in the
 * catalog.
 */
export function memberState(member: PoolMember | undefined, hadAgent: boolean): MemberState {
  if (!member)
    return {
      status: "unknown",
      text: hadAgent ? "no agent is known there any more" : "has no agent: it was registered through the API",
      isGone: true,
    };
  const { Status, Why } = member;
  const since = Why ? ` for ${duration(parseDuration(Why.Since))}` : "";
  const accusers = Why?.AccusedBy.map(({ Node }) => Node) ?? [];
  if (Status === 4)
    return {
      status: "critical",
      text: `failed${since}${accusers.length > 0 ? `: no answer to ${names(accusers)}` : ""}`,
      isGone: true,
    };
  if (Status === 3) return { status: "unknown", text: `has left${since && `, ${since.slice(5)} ago`}`, isGone: true };
  if (Status === 2) return { status: "warning", text: "is leaving", isGone: false };
  if (Why?.Suspected) {
    const end = Why.FailsIn ? `; counts as failed in ${duration(parseDuration(Why.FailsIn))}` : "";
    return { status: "warning", text: `suspected by ${names(accusers) || "others"}${end}`, isGone: false };
  }
  const ahead = parseDuration(Why?.ClockAhead ?? "");
  if (Why && Why.Rivals.length > 0)
    return { status: "warning", text: `another node has the same name: ${names(Why.Rivals)}`, isGone: false };
  if (Math.abs(ahead) > CLOCK_MILLIS_MAX)
    return {
      status: "warning",
      text: `alive, but its clock is ${duration(Math.abs(ahead))} ${ahead > 0 ? "ahead" : "behind"}`,
      isGone: false,
    };
  return { status: "alive", text: `alive${since}`, isGone: false };
}

/** Returns the weft version of a member, or the Consul version if the member does not run weft. */
export function agentVersion({ Tags }: PoolMember): string {
  return /weft-(.+)$/.exec(Tags.build ?? "")?.[1] ?? Tags.build?.split(":")[0] ?? "";
}
