/**
 * Addresses of the UI as pure functions: building, reading and matching them.
 *
 * An address is `CONTENT_PATH DATACENTER/PATH?QUERY`, such as `/ui/dc1/services/web?filter=x`. A namespace comes before
 * the datacenter: `/ui/~shop/dc1/…`, or `~*` for all. Other addresses of Consul's UI are read too: with a partition
 * (`/ui/_default/…`), or behind `#` (`/ui/#/dc1/…`).
 */
import { DEFAULT_NAMESPACE } from "./service-name";

/** Text that is already encoded, and that {@link url} inserts as it is. */
export interface EncodedText {
  readonly encoded: string;
}

type UrlValue = string | number | EncodedText;

/** Builds a URL; each inserted value is encoded: url`/v1/catalog/service/${name}?filter=${filter}`. */
export function url(texts: TemplateStringsArray, ...values: UrlValue[]): string {
  return texts.reduce((sum, text, index) => sum + encode(values[index - 1] ?? "") + text);
}

function encode(value: UrlValue): string {
  return typeof value === "object" ? value.encoded : encodeURIComponent(value);
}

/** A key of the key/value store, or another name with slashes, which stay as they are: url`/v1/kv/${slashed(key)}`. */
export function slashed(name: string): EncodedText {
  return { encoded: name.split("/").map(encodeURIComponent).join("/") };
}

/** Adds query parameters to an address; empty ones are left out. */
export function withQuery(address: string, parameters: Record<string, string | number | undefined>): string {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== "");
  const query = given.map(([name, value]) => url`${name}=${value ?? ""}`).join("&");
  return query === "" ? address : `${address}${address.includes("?") ? "&" : "?"}${query}`;
}

/** What an address selects. */
export interface PageAddress {
  datacenter: string;
  namespace: string;
  /** Below the datacenter, still encoded, without slashes at the ends of a screen's name: `services/web`. */
  path: string;
  query: URLSearchParams;
}

/** Reads an address. `own`: the datacenter of this agent, which addresses may leave out. */
export function parseAddress(
  contentPath: string,
  own: string,
  location: Pick<Location, "pathname" | "search" | "hash">,
): PageAddress {
  let { pathname, search } = location;
  if (location.hash.startsWith("#/")) {
    const [path = "", query = ""] = location.hash.slice(1).split("?", 2);
    pathname = contentPath + path.slice(1);
    search = query;
  }
  const below = pathname.startsWith(contentPath) ? pathname.slice(contentPath.length) : pathname.replace(/^\//, "");
  const parts = below.split("/");
  let namespace = DEFAULT_NAMESPACE;
  while (parts.length > 1 && /^[_~]/.test(parts[0] ?? "") && parts[0] !== own) {
    const scope = decode(parts.shift() ?? "");
    if (/^~./.test(scope)) namespace = scope.slice(1).toLowerCase();
  }
  const first = decode(parts[0] ?? "");
  const hasDatacenter = first === own || (parts.length > 1 && !SCREEN_NAMES.has(first));
  if (hasDatacenter) parts.shift();
  return {
    datacenter: hasDatacenter ? first : own,
    namespace,
    path: parts.join("/"),
    query: new URLSearchParams(search),
  };
}

/** First parts of addresses without a datacenter. */
const SCREEN_NAMES = new Set(
  "overview traffic refusals changes services nodes kv sessions intentions config acls proxies certificates peers diagnostics oidc".split(
    " ",
  ),
);

/** Values of the named parts of a pattern. */
export type PathParameters = Readonly<Record<string, string>>;

/**
 * Compares a path with a pattern such as `services/:name/:tab?`, whose last part may be optional (`?`), or `*name` for all
 * the rest with its slashes. Returns the decoded values, `""` for optional parts that are missing; `undefined`: no match.
 */
export function matchPath(pattern: string, path: string): PathParameters | undefined {
  const parts = path.split("/");
  // One slash at the end does not matter, but it does in the name of a folder.
  if (parts.length > 1 && parts.at(-1) === "" && !pattern.includes("*")) parts.pop();
  const values: Record<string, string> = {};
  const wanted = pattern.split("/");
  for (const [index, name] of wanted.entries()) {
    const part = parts[index];
    if (name.startsWith("*")) {
      values[name.slice(1)] = parts.slice(index).map(decode).join("/");
      return values;
    }
    if (name.startsWith(":")) {
      if (part === undefined && !name.endsWith("?")) return undefined;
      values[name.replace(/^:|\?$/g, "")] = decode(part ?? "");
    } else if (part !== name) {
      return undefined;
    }
  }
  return parts.length > wanted.length ? undefined : values;
}

/** Decodes a part of a path; malformed text stays as it is. */
function decode(part: string): string {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}
