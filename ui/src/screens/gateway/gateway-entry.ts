/** The config entries of gateways and their routes. */
import { names, percent } from "../../core/format";

export interface EntryReference {
  Kind: string;
  Name: string;
  /** A listener of the gateway; empty: all of them. */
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
  /** Of all listeners of an ingress gateway. */
  TLS?: { Enabled?: boolean };
  Listeners?: readonly GatewayListener[] | null;
}

export interface GatewayListener {
  Name?: string;
  Hostname?: string;
  Port: number;
  Protocol: string;
  TLS?: { Enabled?: boolean; Certificates?: readonly EntryReference[] | null } | null;
  /** Of an ingress gateway. */
  Services?: readonly { Name: string; Hosts?: readonly string[] | null }[] | null;
}

/** The entry `bound-api-gateway`: the routes that each listener serves. */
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

/** The parts of an address that a redirect or a rewrite replaces. */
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
  /** Of a `tcp-route`. */
  Services?: readonly RouteTarget[] | null;
}

/** The condition as a status of `StatusMark`. `Conflicted` is the one type that should not hold. */
export function conditionStatus({ Type, Status }: StatusCondition): string {
  if (Status !== "True" && Status !== "False") return "unknown";
  return (Status === "True") === (Type !== "Conflicted") ? "passing" : "critical";
}

/** Whether a condition says more than that all is well. An accepted route names its ignored settings after a "but". */
export const isNoteworthy = (condition: StatusCondition) =>
  conditionStatus(condition) !== "passing" || condition.Message.includes(", but ");

/** The requests that a rule is about: `GET /orders* with x-beta`. */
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

/** The share of one of a rule's services; empty: it is the only one. */
export function shareText(target: RouteTarget, all: readonly RouteTarget[]): string {
  const sum = all.reduce((total, { Weight = 0 }) => total + Weight, 0);
  return all.length > 1 && sum > 0 ? percent((target.Weight ?? 0) / sum) : "";
}
