/**
 * The namespace of each request.
 *
 * Lists have the namespace that the address selects. The page of one service, entry or proxy reads all, because links lead
 * from one namespace to another.
 */
import { computed, signal } from "@preact/signals";

import { withQuery } from "./paths";
import { address, namespace } from "./router";
import { ALL_NAMESPACES, DEFAULT_NAMESPACE, splitKey } from "./service-name";

/** The namespaces that the token may see, without `default`. */
export const otherNamespaces = signal<readonly string[]>([]);

const isAboutOne = computed(() =>
  /^(services|routing-config|intentions|proxies|config\/[^/]+)\/./.test(address.value.path),
);

/** Lists for names that are typed, and for deciding about calls. */
const OF_ALL = /^\/v1\/(catalog\/services|connect\/intentions)$/;
const LIST =
  /^\/v1\/(internal\/ui\/(services|nodes|node\/.*|catalog-overview|traffic|refusals|proxies|calls|changes)|config\/[^/]*|canaries|agent\/connect\/edges)$/;
const NAMED = /^\/v1\/(?:health\/[^/]+|config\/[^/]+|agent\/service\/maintenance|agent\/explain\/health)\/([^/]+)$/;

/** The namespace of a key; a name in `default` may have a slash too. */
export function namespaceOf(key: string): string {
  const found = splitKey(key).namespace;
  return found === ALL_NAMESPACES || otherNamespaces.value.includes(found) ? found : DEFAULT_NAMESPACE;
}

/** Adds the namespace to a path of the API. */
export function inNamespace(target: string): string {
  const [path = "", query = ""] = target.split("?", 2);
  // These parameters have a key, which would be read as a name in the namespace.
  if (/(^|&)(ns|service|name)=/.test(query)) return target;
  const wanted = namespaceFor(path);
  return wanted === DEFAULT_NAMESPACE ? target : withQuery(target, { ns: wanted });
}

function namespaceFor(path: string): string {
  const [, key] = NAMED.exec(path) ?? [];
  if (key !== undefined) return namespaceOf(decodeURIComponent(key));
  // Servers of an older version refuse `*`.
  const all = () => (otherNamespaces.value.length > 0 ? ALL_NAMESPACES : DEFAULT_NAMESPACE);
  if (OF_ALL.test(path)) return all();
  if (!LIST.test(path)) return DEFAULT_NAMESPACE;
  return isAboutOne.value ? all() : namespace.value;
}
