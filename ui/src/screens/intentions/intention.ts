/** Intentions: what they decide, and how they change the `service-intentions` entry of the called service. */
import type { EncodedText } from "../../core/paths";
import { isWildcard, keyIn, nameMembers, splitKey } from "../../core/service-name";
import { isService } from "../../data/call-names";
import type { TrafficReport } from "../../data/observations";
import { firstMatch, splitPeerName } from "../../data/peer-name";
import type { ConfigEntry } from "../config/config-entry";

/** A condition on a header; one of the texts is set, or `Present`. */
export interface HeaderRule {
  Name: string;
  Present?: boolean;
  Exact?: string;
  Prefix?: string;
  Suffix?: string;
  Contains?: string;
  Regex?: string;
  Invert?: boolean;
  IgnoreCase?: boolean;
}

export interface RequestConditions {
  PathExact?: string;
  PathPrefix?: string;
  PathRegex?: string;
  Methods?: readonly string[] | null;
  Header?: readonly HeaderRule[] | null;
}

/** A rule for single requests. The first one that matches decides. */
export interface RequestPermission {
  Action: string;
  HTTP?: RequestConditions | null;
  JWT?: unknown;
}

/** What decides: `allow`, `deny`, or permissions for requests. */
interface IntentionRule {
  Action?: string;
  Permissions?: readonly RequestPermission[] | null;
  Description?: string;
}

/** One of the sources of an entry. */
export interface IntentionSource extends IntentionRule {
  Name: string;
  /** Peered cluster of the caller. */
  Peer?: string;
}

export interface IntentionEntry extends ConfigEntry {
  readonly Sources?: readonly IntentionSource[] | null;
  readonly JWT?: unknown;
}

/** `GET /v1/connect/intentions`, by precedence. */
export interface IntentionRecord extends IntentionRule {
  ID?: string;
  SourceName: string;
  SourcePeer?: string;
  DestinationName: string;
  /** Tokens that each request needs. */
  JWT?: unknown;
  /** 9 with two names, 8 for all callers of a namespace, down to 1 for all services of all namespaces. */
  Precedence: number;
}

/** Two services, either of them `*`. */
export interface IntentionNames {
  source: string;
  destination: string;
  peer?: string;
}

const isSame = (a: string, b: string) => a.toLowerCase() === b.toLowerCase();

/** The intention that decides about a call; `undefined`: the default policy does. `rows`: by precedence. */
export function decidingIntention(
  rows: readonly IntentionRecord[],
  { source, destination, peer }: IntentionNames,
): IntentionRecord | undefined {
  return firstMatch(rows, peer ? `${source}.${peer}.peer` : source, destination);
}

/** Consul's precedence of an intention; the highest one decides. */
export function precedenceOf({ source, destination }: IntentionNames): number {
  const width = (key: string) => (key === "*/*" ? 2 : Number(isWildcard(key)));
  return 9 - 3 * width(destination) - width(source);
}

/** `allow`, `deny`, or `by request`. */
export function actionOf({ Action, Permissions, JWT }: IntentionRule & { JWT?: unknown }): string {
  return (Permissions?.length ?? 0) > 0 || (JWT && Action === "allow") ? "by request" : (Action ?? "deny");
}

/** Its id in addresses, as in Consul's UI: `default:default:web:default:default:db`. */
export function intentionId({ source, destination, peer }: IntentionNames): EncodedText {
  // Names are encoded twice, since they may contain the colon.
  const name = (text: string) => encodeURIComponent(encodeURIComponent(text));
  const service = (key: string) => `${name(splitKey(key).namespace)}:${name(splitKey(key).name)}`;
  return { encoded: `${peer ? `peer:${name(peer)}` : "default"}:${service(source)}:default:${service(destination)}` };
}

/** Reads an id; `undefined`: it is one of the ids from before config entries, which only a list knows. */
export function parseIntentionId(id: string): IntentionNames | undefined {
  const parts = id.split(":").map(decoded);
  const [first = "", second = ""] = parts;
  const isOfPeer = first === "peer" && parts.length === 7;
  if (!isOfPeer && parts.length !== 6 && parts.length !== 4) return undefined;
  const middle = isOfPeer ? 4 : parts.length / 2;
  return {
    source: keyIn(parts[middle - 2], parts[middle - 1] ?? ""),
    destination: keyIn(parts.at(-2), parts.at(-1) ?? ""),
    ...(isOfPeer && { peer: second }),
  };
}

function decoded(part: string): string {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}

const isOf =
  (name: string, peer = "") =>
  (source: IntentionSource) =>
    isSame(source.Name, name) && isSame(source.Peer ?? "", peer);

export function sourceOf(
  entry: IntentionEntry | undefined,
  { source, peer }: IntentionNames,
): IntentionSource | undefined {
  return entry?.Sources?.find(isOf(source, peer));
}

/** The entry of a service with one intention more, or another one. Fields that are not mentioned stay. */
export function withSource(
  entry: IntentionEntry | undefined,
  destination: string,
  source: IntentionSource,
): IntentionEntry {
  const sources = entry?.Sources ?? [];
  const added = { ...source, ...nameMembers(source.Name, splitKey(destination).namespace) };
  const isReplaced = isOf(added.Name, added.Peer);
  const Sources = sources.some(isReplaced)
    ? sources.map((old) => (isReplaced(old) ? added : old))
    : [...sources, added];
  return { Kind: "service-intentions", ...nameMembers(destination), ...entry, Sources };
}

/** The entry without an intention; `undefined`: nothing remains, so it has to be deleted. */
export function withoutSource(entry: IntentionEntry, { source, peer }: IntentionNames): IntentionEntry | undefined {
  const isGone = isOf(source, peer);
  const Sources = (entry.Sources ?? []).filter((old) => !isGone(old));
  return Sources.length > 0 || entry.JWT ? { ...entry, Sources } : undefined;
}

const MODE = "weft-mode";

/** In audit mode, what intentions deny is only recorded: of one service, or of all with the entry `mesh`. */
export const isAudited = (entry: ConfigEntry | undefined) => entry?.Meta?.[MODE] === "audit";

export function withAudit<Entry extends ConfigEntry>(entry: Entry, isOn: boolean): Entry {
  const others = Object.entries(entry.Meta ?? {}).filter(([name]) => name !== MODE);
  const Meta = Object.fromEntries(isOn ? [...others, [MODE, "audit"]] : others) as Record<string, string>;
  return { ...entry, Meta: Object.keys(Meta).length > 0 ? Meta : undefined };
}

/** Calls of the last minute that one intention decides about. */
export interface DecidedCalls {
  perSecond: number;
  refusedPerSecond: number;
  /** Such as `web → stock`, the busiest first. */
  calls: string[];
}

const MINUTE_STEPS = 4;

/**
 * Traffic by the intention that decides about it; `undefined` stands for the default policy. No intention of this cluster decides
 * about calls to a peer, or about what its `meshGateways` forward.
 */
export function callsByIntention(
  rows: readonly IntentionRecord[],
  report: TrafficReport | undefined,
  meshGateways: readonly string[] = [],
): Map<IntentionRecord | undefined, DecidedCalls> {
  const sums = new Map<IntentionRecord | undefined, DecidedCalls>();
  const seconds = MINUTE_STEPS * (report?.StepSeconds ?? 15);
  for (const { Source, Destination, Series } of report?.Calls ?? []) {
    if (!isService(Source) || !isService(Destination)) continue;
    if (meshGateways.includes(Source) || splitPeerName(Destination).peer) continue;
    const recent = Series.slice(-MINUTE_STEPS);
    const rate = (index: 0 | 2) => recent.reduce((sum, counts) => sum + counts[index], 0) / seconds;
    if (rate(0) + rate(2) === 0) continue;
    const rule = decidingIntention(rows, { source: Source, destination: Destination });
    const sum = sums.get(rule) ?? { perSecond: 0, refusedPerSecond: 0, calls: [] };
    sums.set(rule, {
      perSecond: sum.perSecond + rate(0),
      refusedPerSecond: sum.refusedPerSecond + rate(2),
      calls: [...sum.calls, `${Source} → ${Destination}`],
    });
  }
  return sums;
}

/** Requests of one service to another; part of the answer of `/v1/internal/ui/calls`. */
export interface SeenPath {
  Method: string;
  /** The first two parts of the path; `*` stands for ids, such as `/orders/*`. */
  Prefix: string;
  Requests: number;
}

export interface SeenCall {
  Source: string;
  Destination: string;
  Requests: number;
  SinceMillis: number;
  Paths: readonly SeenPath[];
  /** By the intentions of today and the default policy `deny`. */
  Allowed: boolean;
  Reason: string;
}

/** Methods that a rule can name. */
export const METHODS = "CONNECT DELETE GET HEAD OPTIONS PATCH POST PUT TRACE".split(" ");

/** Permissions for these requests alone: one for each path. */
export function permissionsFor(paths: readonly SeenPath[]): RequestPermission[] {
  const methods = new Map<string, string[]>();
  for (const { Method, Prefix } of paths) {
    // Every path begins with a slash.
    const path = JSON.stringify(Prefix === "/" ? { PathExact: Prefix } : { PathPrefix: fixedPart(Prefix) });
    methods.set(path, [...(methods.get(path) ?? []), Method]);
  }
  return [...methods].map(([path, names]) => {
    const isNamed = names.every((name) => METHODS.includes(name));
    return {
      Action: "allow",
      HTTP: { ...(JSON.parse(path) as RequestConditions), ...(isNamed && { Methods: [...new Set(names)].sort() }) },
    };
  });
}

/** A path up to the first id in it. */
const fixedPart = (prefix: string) => prefix.replace(/\*.*/, "");

type PartialMatch = "yes" | "no" | "perhaps";

/** What permissions decide about requests that were seen; `undefined`: none matches, so the default policy does. */
export function decisionOfSeen(permissions: readonly RequestPermission[], seen: SeenPath): string | undefined {
  for (const { Action, HTTP, JWT } of permissions) {
    const match = JWT ? "perhaps" : matchOfSeen(HTTP ?? {}, seen);
    if (match !== "no") return match === "yes" ? Action : "perhaps";
  }
  return undefined;
}

function matchOfSeen(
  { PathExact, PathPrefix, PathRegex, Methods, Header }: RequestConditions,
  { Method, Prefix }: SeenPath,
): PartialMatch {
  if (Methods && Methods.length > 0 && !Methods.includes(Method)) return "no";
  const known = fixedPart(Prefix);
  // Only the begin of longer paths is known.
  const isWhole = known === Prefix && Prefix.split("/").length < 3;
  const path = ((): PartialMatch => {
    if (PathRegex) return "perhaps";
    if (PathPrefix)
      return known.startsWith(PathPrefix) ? "yes" : PathPrefix.startsWith(known) && !isWhole ? "perhaps" : "no";
    if (PathExact)
      return PathExact === known && isWhole ? "yes" : PathExact.startsWith(known) && !isWhole ? "perhaps" : "no";
    return "yes";
  })();
  return path === "yes" && Header && Header.length > 0 ? "perhaps" : path;
}

/** A rule in a few words: `GET, HEAD /items…`. */
export function permissionText({ Action, HTTP, JWT }: RequestPermission): string {
  const { PathExact, PathPrefix, PathRegex, Methods, Header } = HTTP ?? {};
  const path = PathExact ?? (PathPrefix ? `${PathPrefix}…` : PathRegex ? `~ ${PathRegex}` : "");
  const headers = (Header ?? []).map((header) => header.Name).join(", ");
  return [
    Action === "allow" ? "" : "not",
    (Methods ?? []).join(", "),
    path,
    headers && `with ${headers}`,
    JWT ? "with a token" : "",
  ]
    .filter(Boolean)
    .join(" ");
}

/** Whether an intention is about one caller. Without one, or with a wildcard, a denied call merely lacks an intention. */
export const namesItsSource = (rule: IntentionRecord | undefined) =>
  rule !== undefined && !rule.SourceName.endsWith("*");
