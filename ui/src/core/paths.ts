/**
 * Pure functions that build, parse and match the URLs of the UI.
 *
 * A URL has the form `CONTENT_PATH DATACENTER/PATH?QUERY`, such as `/ui/dc1/services/web?filter=x`. An optional
 * namespace precedes the datacenter, as in `/ui/~shop/dc1/…`, and `~*` selects all namespaces. Consul UI URLs with
 * a partition (`/ui/_default/…`) or a fragment (`/ui/#/dc1/…`) are also accepted.
 */
import { DEFAULT_NAMESPACE } from "./service-name";

/** Text that is already URL-encoded, which {@link url} inserts unchanged. */
export interface EncodedText {
  readonly encoded: string;
}

type UrlValue = string | number | EncodedText;

/**
 * Template tag that builds a URL and encodes each interpolated value, as in
 * url`/v1/catalog/service/${name}?filter=${filter}`.
 */
export function url(texts: TemplateStringsArray, ...values: UrlValue[]): string {
  return texts.reduce((sum, text, index) => sum + encode(values[index - 1] ?? "") + text);
}

function encode(value: UrlValue): string {
  return typeof value === "object" ? value.encoded : encodeURIComponent(value);
}

/** Encodes a name, such as a KV key, but preserves its slashes. Use it as in url`/v1/kv/${slashed(key)}`. */
export function slashed(name: string): EncodedText {
  return { encoded: name.split("/").map(encodeURIComponent).join("/") };
}

/** Adds query parameters to a URL, omitting those with empty values. */
export function withQuery(address: string, parameters: Record<string, string | number | undefined>): string {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== "");
  const query = given.map(([name, value]) => url`${name}=${value ?? ""}`).join("&");
  return query === "" ? address : `${address}${address.includes("?") ? "&" : "?"}${query}`;
}

/** The parsed form of a UI URL. */
export interface PageAddress {
  datacenter: string;
  namespace: string;
  /** The URL-encoded path after the datacenter, without a leading slash, such as `services/web`. */
  path: string;
  query: URLSearchParams;
}

/** Parses a UI URL. `own` is the local agent's datacenter, which is the default if the URL has none. */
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

/** Top-level screen names. A URL that starts with one of these has no datacenter segment. */
const SCREEN_NAMES = new Set(
  "overview traffic refusals changes services nodes kv sessions intentions config acls proxies certificates peers diagnostics oidc".split(
    " ",
  ),
);

/** Values of the named parameters in a path pattern. */
export type PathParameters = Readonly<Record<string, string>>;

/**
 * Matches a path against a pattern such as `services/:name/:tab?`. The last segment may be optional (`?`), or may
 * be `*name` to capture the rest of the path, including slashes. Returns the decoded values, with `""` for a
 * missing optional segment, or `undefined` if the path does not match.
 */
export function matchPath(pattern: string, path: string): PathParameters | undefined {
  const parts = path.split("/");
  // Ignore a trailing slash, except in `*` patterns, where it denotes a KV folder.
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

/** Decodes a path segment. Malformed input is returned unchanged. */
function decode(part: string): string {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}
