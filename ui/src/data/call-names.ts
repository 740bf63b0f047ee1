/** Special names for call sources and destinations that are not services, and their display names. */

/** The source of all requests that a gateway receives. */
export const CLIENTS = "(clients)";
/** The destination of requests that a proxy forwards to no service, such as redirects and those without a route. */
export const NOT_FORWARDED = "(nobody)";
/** Placeholder name for services that the token may not read. */
export const HIDDEN = "hidden";

const TITLES = new Map([
  [CLIENTS, "outside clients"],
  [NOT_FORWARDED, "not forwarded"],
  [HIDDEN, "hidden services"],
  ["(outside)", "outside hosts"],
  ["(unproven)", "unidentified callers"],
  ["(exposed)", "callers of exposed paths"],
]);

/** Returns whether the name is a real service, which has a page and can be used in an intention or an explanation. */
export const isService = (name: string) => name !== "" && name !== HIDDEN && !name.startsWith("(");

export const displayName = (name: string) => TITLES.get(name) ?? name;

/** Returns the title of a call, such as `web → api`, `outside clients → edge` or `edge: not forwarded`. */
export function callTitle(source: string, destination: string): string {
  return `${displayName(source) || "unknown caller"}${destination === NOT_FORWARDED ? ":" : " →"} ${displayName(destination)}`;
}
