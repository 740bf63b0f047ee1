/**
 * Selects the namespace for each API request.
 *
 * List pages use the namespace in the URL. The detail page of a service, entry or proxy reads all namespaces,
 * because it can link to other namespaces.
 */
import { computed, signal } from "@preact/signals";

import { withQuery } from "./paths";
import { address, namespace } from "./router";
import { ALL_NAMESPACES, DEFAULT_NAMESPACE, splitKey } from "./service-name";

/** The namespaces visible to the token, excluding `default`. */
export const otherNamespaces = signal<readonly string[]>([]);

const isAboutOne = computed(() =>
  /^(services|routing-config|intentions|proxies|config\/[^/]+)\/./.test(address.value.path),
);

/** Lists that always cover all namespaces, because they are used for autocompletion and for evaluating intentions. */
const OF_ALL = /^\/v1\/(catalog\/services|connect\/intentions)$/;
const LIST =
  /^\/v1\/(internal\/ui\/(services|nodes|node\/.*|catalog-overview|traffic|refusals|proxies|calls|changes)|config\/[^/]*|canaries|agent\/connect\/edges)$/;
const NAMED =
  /^\/v1\/(?:health\/[^/]+|config\/[^/]+|agent\/service(?:\/maintenance|\/update)?|agent\/explain\/health)\/([^/]+)$/;

/** Returns the namespace of a key. A prefix that is not a known namespace is treated as part of a name in `default`. */
export function namespaceOf(key: string): string {
  const found = splitKey(key).namespace;
  return found === ALL_NAMESPACES || otherNamespaces.value.includes(found) ? found : DEFAULT_NAMESPACE;
}

/** Adds the `ns` parameter to an API path where it is needed. */
export function inNamespace(target: string): string {
  const [path = "", query = ""] = target.split("?", 2);
  // These parameters already determine the namespace. With `ns` added, a `namespace/name` key would be read as a
  // plain name.
  if (/(^|&)(ns|service|name)=/.test(query)) return target;
  const wanted = namespaceFor(path);
  return wanted === DEFAULT_NAMESPACE ? target : withQuery(target, { ns: wanted });
}

function namespaceFor(path: string): string {
  const [, key] = NAMED.exec(path) ?? [];
  if (key !== undefined) return namespaceOf(decodeURIComponent(key));
  // Use `*` only if other namespaces exist, because older servers reject it.
  const all = () => (otherNamespaces.value.length > 0 ? ALL_NAMESPACES : DEFAULT_NAMESPACE);
  if (OF_ALL.test(path)) return all();
  if (!LIST.test(path)) return DEFAULT_NAMESPACE;
  return isAboutOne.value ? all() : namespace.value;
}
