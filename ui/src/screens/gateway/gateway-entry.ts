/** Types and helpers for the config entries of gateways and their routes. */
import { names, percent } from "../../core/format";

export interface EntryReference {
  Kind: string;
  Name: string;
  /** Name of a gateway listener. An empty name refers to all listeners. */
  SectionName?: string;
}

export interface StatusCondition {
  Type: string;
  /** `True`, `False` or `Unknown`. */
  Status: string;
  Reason: string;
  Message: string;
  Resource?: EntryReference;
}

interface EntryWithStatus {
  Kind: string;
  Name: string;
  Status?: { Conditions?: readonly StatusCondition[] | null };
}

/** An `api-gateway` or `ingress-gateway` entry. */
export interface GatewayEntry extends EntryWithStatus {
  Meta?: Readonly<Record<string, string>> | null;
  /** TLS setting for all listeners of an ingress gateway. */
  TLS?: { Enabled?: boolean };
  Listeners?: readonly GatewayListener[] | null;
}

export interface GatewayListener {
  Name?: string;
  Hostname?: string;
  Port: number;
  Protocol: string;
  TLS?: { Enabled?: boolean; Certificates?: readonly EntryReference[] | null } | null;
  /** Services of the listener. Used only by ingress gateways. */
  Services?: readonly { Name: string; Hosts?: readonly string[] | null }[] | null;
}

/** A `bound-api-gateway` entry, which lists the routes that each listener serves. */
export interface BoundGateway {
  Listeners?: readonly { Name: string; Routes?: readonly EntryReference[] | null }[] | null;
}

export interface RouteTarget {
  Name: string;
  Weight?: number;
}

export interface RouteMatch {
  Method?: string;
  Path?: { Match: string; Value: string } | null;
  Headers?: readonly { Name: string }[] | null;
  Query?: readonly { Name: string }[] | null;
}

/** The parts of a URL that a redirect or rewrite replaces. */
export interface AddressChange {
  Scheme?: string;
  Hostname?: string;
  Port?: number;
  Path?: string;
  FullPath?: string;
}

export interface RouteRule {
  Matches?: readonly RouteMatch[] | null;
  Filters?: { URLRewrite?: AddressChange | null; RequestRedirect?: AddressChange | null } | null;
  Services?: readonly RouteTarget[] | null;
}

/** An `http-route` or `tcp-route` entry. */
export interface RouteEntry extends EntryWithStatus {
  Parents?: readonly EntryReference[] | null;
  Hostnames?: readonly string[] | null;
  Rules?: readonly RouteRule[] | null;
  /** Target services. Used only by `tcp-route` entries. */
  Services?: readonly RouteTarget[] | null;
}

/** Maps a condition to a `StatusMark` status. `True` is passing for every type except `Conflicted`. */
export function conditionStatus({ Type, Status }: StatusCondition): string {
  if (Status !== "True" && Status !== "False") return "unknown";
  return (Status === "True") === (Type !== "Conflicted") ? "passing" : "critical";
}

/**
 * Returns whether a condition needs attention. This includes an accepted route with ignored settings, which its
 * message lists after ", but ".
 */
export const isNoteworthy = (condition: StatusCondition) =>
  conditionStatus(condition) !== "passing" || condition.Message.includes(", but ");

/** Describes the requests that a rule matches, such as `GET /orders* with x-beta`. */
export function matchesText(matches: readonly RouteMatch[]): string {
  const text = ({ Method, Path, Headers, Query }: RouteMatch) => {
    const path =
      Path?.Value &&
      ({ prefix: `${Path.Value}*`, segments: `${Path.Value.replace(/\/$/, "")}/*`, regex: `~ ${Path.Value}` }[
        Path.Match
      ] ??
        Path.Value);
    const conditions = [...(Headers ?? []).map(({ Name }) => Name), ...(Query ?? []).map(({ Name }) => `?${Name}`)];
    return (
      [Method, path, conditions.length > 0 && `with ${names(conditions)}`].filter(Boolean).join(" ") || "all requests"
    );
  };
  return matches.map(text).join(", ") || "all requests";
}

/** Returns a target's traffic share as a percentage, or an empty string if the rule has only one target. */
export function shareText(target: RouteTarget, all: readonly RouteTarget[]): string {
  const sum = all.reduce((total, { Weight = 0 }) => total + Weight, 0);
  return all.length > 1 && sum > 0 ? percent((target.Weight ?? 0) / sum) : "";
}
