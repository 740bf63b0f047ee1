/**
 * Applies the values of the routing forms to the config entries of a service.
 *
 * A form holds only the fields that the user has edited. They are applied to the stored entries, so that all other
 * fields are preserved, and so that the same edits can be applied again after a concurrent change.
 */
import { nameMembers } from "../../core/service-name";
import type { ConfigEntry } from "../config/config-entry";

/** The stored state on which the forms depend. An entry that does not exist is `undefined`. */
export interface ServiceRouting {
  name: string;
  router?: ConfigEntry;
  splitter?: ConfigEntry;
  resolver?: ConfigEntry;
  defaults?: ConfigEntry;
  proxyDefaults?: ConfigEntry;
  /** The routes that the agent has compiled, in the order of the router's routes. */
  chain: readonly { Matches: string; TimeoutMillis: number }[];
  /** The values of `Meta.version` among the instances. */
  versions: readonly string[];
}

/** The text of each edited field. */
export type FieldEdits = Readonly<Record<string, string>>;

/** The entries to write, or a message if the values are invalid. */
export type EditResult = readonly ConfigEntry[] | string;

interface RouteDestination {
  Service?: string;
  RequestTimeout?: string;
  PerTryTimeout?: string;
  IdleTimeout?: string;
  NumRetries?: number;
  RetryOn?: readonly string[];
  RetryOnConnectFailure?: boolean;
  RetryOnStatusCodes?: readonly number[];
}

interface RouterRoute {
  Match?: { HTTP?: object | null } | null;
  Destination?: RouteDestination | null;
}

/** Key of the route that matches all requests. */
export const CATCH_ALL = "";
const ROUTE_GONE = "This route no longer exists. Select another route.";

const routesOf = ({ router }: ServiceRouting) => (router?.Routes ?? []) as readonly RouterRoute[];

const withFields = (stored: ConfigEntry | undefined, Kind: string, name: string, fields: object): ConfigEntry => ({
  ...(stored ?? { Kind, ...nameMembers(name) }),
  ...fields,
});

/** Identifies a route by its conditions, because a concurrent change can move the route to another position. */
function routeKey({ Match }: RouterRoute): string {
  const conditions = Object.entries(Match?.HTTP ?? {}).filter(
    ([field, value]) => field !== "CaseInsensitive" && !(field === "PathPrefix" && value === "/"),
  );
  return conditions.length === 0 ? CATCH_ALL : JSON.stringify(Match);
}

/** Lists the routes that requests can reach. The last one is the catch-all route, which may not be stored yet. */
export function routeChoices(routing: ServiceRouting): { value: string; label: string }[] {
  const keys = [...routesOf(routing).map(routeKey), CATCH_ALL];
  const choices = keys
    .slice(0, keys.indexOf(CATCH_ALL))
    .map((value, place) => ({ value, label: routing.chain[place]?.Matches ?? value }))
    .filter(({ value }, place) => keys.indexOf(value) === place);
  return [...choices, { value: CATCH_ALL, label: choices.length > 0 ? "all other requests" : "all requests" }];
}

/**
 * Returns the `RequestTimeout` of the resolver if it is in effect. It ceases to apply when the service gets a route
 * or a split, so the forms copy it to the catch-all route.
 */
function resolverTimeout(routing: ServiceRouting): string | undefined {
  const millis = routesOf(routing).length === 0 ? routing.chain[0]?.TimeoutMillis : 0;
  return millis ? durationText(millis) : undefined;
}

/** Returns the current settings of a route, or `undefined` if the route does not exist. */
export function destinationOf(routing: ServiceRouting, key: string): RouteDestination | undefined {
  const route = routesOf(routing).find((route) => routeKey(route) === key);
  if (route) return route.Destination ?? {};
  return key === CATCH_ALL ? { RequestTimeout: resolverTimeout(routing) } : undefined;
}

function withDestination(routing: ServiceRouting, key: string, Destination: RouteDestination): ConfigEntry {
  const routes = routesOf(routing);
  const place = routes.findIndex((route) => routeKey(route) === key);
  const Routes = place < 0 ? [...routes, { Destination }] : routes.with(place, { ...routes[place], Destination });
  return withFields(routing.router, "service-router", routing.name, { Routes });
}

/** Returns the router with the changed route, or nothing if `after` equals `before`. */
function changedRouter(
  routing: ServiceRouting,
  key: string,
  before: RouteDestination,
  after: RouteDestination,
): ConfigEntry[] {
  return JSON.stringify(before) === JSON.stringify(after) ? [] : [withDestination(routing, key, after)];
}

const UNIT_MILLIS: Readonly<Record<string, number>> = { ms: 1, s: 1_000, m: 60_000, h: 3_600_000 };

/** Parses a duration such as `1m30s` into milliseconds. Returns 0 for an empty text, and `NaN` for an invalid one. */
export function durationMillis(text = ""): number {
  let millis = 0;
  const rest = text.replace(/(\d+(?:\.\d+)?) *(ms|s|m|h)/g, (_, value: string, unit: string) => {
    millis += Number(value) * (UNIT_MILLIS[unit] ?? 0);
    return "";
  });
  return rest.trim() === "" ? Math.round(millis) : NaN;
}

export const durationText = (millis: number) => (millis % 1_000 === 0 ? `${millis / 1_000}s` : `${millis}ms`);

export const ROUTE_TIMEOUTS = ["RequestTimeout", "PerTryTimeout", "IdleTimeout"] as const;
export const LOCAL_TIMEOUT = "LocalRequestTimeoutMs";

/** Returns the limit that `proxy-defaults` sets for the proxies of all services. 0 means no limit. */
export function meshTimeoutMillis({ proxyDefaults }: ServiceRouting): number | undefined {
  const value = (proxyDefaults?.Config as Record<string, unknown> | undefined)?.local_request_timeout_ms;
  return value === undefined ? undefined : Number(value);
}

interface LocalTimeout {
  text: string;
  /** Whether the form has raised the value. */
  isRaised: boolean;
  /** The limit, if it is lower than the timeout of the route. */
  lowerMillis: number | undefined;
}

/**
 * Returns the state of the field for the timeout of the service's own proxies.
 *
 * A route's timeout replaces the default of 15 seconds, but not a configured value. A lower configured value would
 * still end the request, so it follows the route's new timeout unless the user has edited the field.
 */
export function localTimeout(routing: ServiceRouting, key: string, edits: FieldEdits): LocalTimeout {
  const own = Number(routing.defaults?.[LOCAL_TIMEOUT] ?? 0);
  const limit = own || (meshTimeoutMillis(routing) ?? 0);
  const destination = destinationOf(routing, key);
  const isEdited = edits.RequestTimeout !== undefined || edits.PerTryTimeout !== undefined;
  const millisOf = (field: (typeof ROUTE_TIMEOUTS)[number]) => durationMillis(edits[field] ?? destination?.[field]);
  const wanted = millisOf("PerTryTimeout") || millisOf("RequestTimeout");
  const isOwnRoute = (destination?.Service ?? routing.name) === routing.name;
  const isRaised = edits[LOCAL_TIMEOUT] === undefined && isEdited && isOwnRoute && limit > 0 && wanted > limit;
  const millis = isRaised ? wanted : own;
  const text = edits[LOCAL_TIMEOUT] ?? (millis > 0 ? durationText(millis) : "");
  const effective = durationMillis(text) || (meshTimeoutMillis(routing) ?? 0);
  return { text, isRaised, lowerMillis: isOwnRoute && effective > 0 && effective < wanted ? effective : undefined };
}

export function editTimeouts(routing: ServiceRouting, key: string, edits: FieldEdits): EditResult {
  const before = destinationOf(routing, key);
  if (!before) return ROUTE_GONE;
  const invalid = Object.values(edits).find((text) => Number.isNaN(durationMillis(text)));
  if (invalid !== undefined) return `"${invalid}" is not a duration. Write a number and a unit, such as 500ms or 30s.`;
  const after = { ...before };
  for (const field of ROUTE_TIMEOUTS) {
    const millis = durationMillis(edits[field]);
    if (edits[field] !== undefined && millis !== durationMillis(before[field]))
      after[field] = millis > 0 ? durationText(millis) : undefined;
  }
  const router = changedRouter(routing, key, before, after);
  const local = durationMillis(localTimeout(routing, key, edits).text);
  if (local === (routing.defaults?.[LOCAL_TIMEOUT] ?? 0)) return router;
  const fields = { [LOCAL_TIMEOUT]: local || undefined };
  return [...router, withFields(routing.defaults, "service-defaults", routing.name, fields)];
}

const CONNECT_FAILURE = "connect-failure";
/** Prefix of the field of each retry condition. The value of the field is `on` or empty. */
export const RETRY_ON = "on:";

/** Returns the retry conditions of a route after the edits. */
export function retryConditions(
  { RetryOn = [], RetryOnConnectFailure }: RouteDestination,
  edits: FieldEdits,
): string[] {
  const conditions = new Set(RetryOnConnectFailure ? [...RetryOn, CONNECT_FAILURE] : RetryOn);
  for (const [field, value] of Object.entries(edits)) {
    if (field.startsWith(RETRY_ON)) conditions[value ? "add" : "delete"](field.slice(RETRY_ON.length));
  }
  return [...conditions];
}

const nonEmpty = <Item>(items: readonly Item[]) => (items.length > 0 ? items : undefined);

export function editRetries(routing: ServiceRouting, key: string, edits: FieldEdits): EditResult {
  const before = destinationOf(routing, key);
  if (!before) return ROUTE_GONE;
  const after = { ...before };
  if (edits.NumRetries !== undefined) {
    // The proxies treat 0 as 1, so 0 would not turn retries off.
    if (!/^([1-9]\d{0,8})?$/.test(edits.NumRetries.trim()))
      return "The number of retries must be a whole number, at least 1. To turn retries off, clear all fields.";
    after.NumRetries = Number(edits.NumRetries) || undefined;
  }
  if (edits.RetryOnStatusCodes !== undefined) {
    const codes = edits.RetryOnStatusCodes.match(/[^\s,]+/g) ?? [];
    const invalid = codes.find((code) => !/^[1-5]\d\d$/.test(code));
    if (invalid !== undefined) return `"${invalid}" is not an HTTP status from 100 to 599.`;
    after.RetryOnStatusCodes = nonEmpty(codes.map(Number));
  }
  const conditions = retryConditions(before, edits);
  if (before.RetryOnConnectFailure && !conditions.includes(CONNECT_FAILURE)) after.RetryOnConnectFailure = undefined;
  const isInFlag = (condition: string) =>
    condition === CONNECT_FAILURE && after.RetryOnConnectFailure && !before.RetryOn?.includes(condition);
  after.RetryOn = nonEmpty(conditions.filter((condition) => !isInFlag(condition)));
  if (after.NumRetries && conditions.length === 0 && !after.RetryOnStatusCodes)
    return "Select a condition or enter a status code, or clear the number. Without a condition, nothing is retried.";
  return changedRouter(routing, key, before, after);
}

interface ServiceSplit {
  Weight: number;
  Service?: string;
  ServiceSubset?: string;
}

/** A destination to which the form can assign a weight. */
export interface SplitTarget {
  /** Name of the target's field in the edits. */
  key: string;
  label: string;
  split: ServiceSplit;
  isStored: boolean;
  /** The version for which a subset has to be created, if the subset does not exist. */
  version?: string;
}

const subsetsOf = ({ resolver }: ServiceRouting) => (resolver?.Subsets ?? {}) as Record<string, { Filter?: string }>;

/** Lists the stored splits, followed by the other subsets and the versions that have no subset yet. */
export function splitTargets(routing: ServiceRouting): SplitTarget[] {
  const { name, splitter, resolver, versions } = routing;
  const targets = new Map<string, SplitTarget>();
  const add = (split: ServiceSplit, isStored: boolean, version?: string) => {
    const { Service = name, ServiceSubset = "" } = split;
    const key = `${Service} ${ServiceSubset}`;
    const whole = resolver?.DefaultSubset ? `default subset (${resolver.DefaultSubset as string})` : "all instances";
    const label = Service === name ? ServiceSubset || whole : `service ${key.trim()}`;
    if (!targets.has(key)) targets.set(key, { key, label, split, isStored, version });
  };
  for (const split of (splitter?.Splits ?? []) as ServiceSplit[]) add(split, true);
  if (!splitter) add({ Weight: 100 }, false);
  const subsets = subsetsOf(routing);
  for (const ServiceSubset of Object.keys(subsets)) add({ Weight: 0, ServiceSubset }, false);
  const selected = Object.values(subsets).map(({ Filter = "" }) => /Meta\.version *== *"?([^"]*)"?$/.exec(Filter)?.[1]);
  // A resolver that redirects cannot have subsets of its own.
  for (const version of resolver?.Redirect ? [] : versions) {
    // The name of a subset must be a DNS label.
    const ServiceSubset = version
      .toLowerCase()
      .match(/[a-z\d]+/g)
      ?.join("-");
    if (ServiceSubset && !selected.includes(version)) add({ Weight: 0, ServiceSubset }, false, version);
  }
  return [...targets.values()];
}

export function editSplit(routing: ServiceRouting, edits: FieldEdits): EditResult {
  const { name, splitter, resolver } = routing;
  const targets = splitTargets(routing);
  if (Object.values(edits).some((text) => !/^(\d+(\.\d\d?)?)?$/.test(text.trim())))
    return "Each weight must be a number from 0 to 100, with at most two decimal places.";
  const weightOf = ({ key, split }: SplitTarget) => Number(edits[key] ?? split.Weight);
  // Add whole hundredths, because 33.33 + 33.33 + 33.34 is not exact in floating point.
  const total = targets.reduce((sum, target) => sum + Math.round(weightOf(target) * 100), 0) / 100;
  if (total !== 100) return `The weights add up to ${total} %. They must add up to 100 %.`;
  if (targets.every((target) => weightOf(target) === target.split.Weight)) return [];
  // Keep a stored split whose weight is 0, because it may have header modifiers.
  const used = targets.filter((target) => target.isStored || weightOf(target) > 0);
  const Splits = used.map((target) => ({ ...target.split, Weight: weightOf(target) }));
  const entries = [withFields(splitter, "service-splitter", name, { Splits })];
  const created = used.filter((target) => target.version !== undefined);
  if (created.length > 0) {
    const Subsets = { ...subsetsOf(routing) };
    for (const { split, version } of created)
      Subsets[split.ServiceSubset ?? ""] = { Filter: `Service.Meta.version == ${JSON.stringify(version)}` };
    entries.push(withFields(resolver, "service-resolver", name, { Subsets }));
  }
  const RequestTimeout = resolverTimeout(routing);
  if (RequestTimeout && Splits.length > 1) entries.push(withDestination(routing, CATCH_ALL, { RequestTimeout }));
  return entries;
}
