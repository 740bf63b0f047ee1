/**
 * Namespace-qualified service names.
 *
 * The UI identifies a service by a key, such as `db` in the `default` namespace or `shop/db` in the namespace
 * `shop`. Consul API responses have separate name and namespace fields, which {@link withKeys} converts to keys.
 */

export const DEFAULT_NAMESPACE = "default";
export const ALL_NAMESPACES = "*";

export interface ServiceName {
  namespace: string;
  name: string;
}

/**
 * Splits a key into namespace and name. A name in `default` can contain a slash only if the service is outside the
 * mesh.
 */
export function splitKey(key: string): ServiceName {
  const [, namespace = DEFAULT_NAMESPACE, name = key] = /^([^/]+)\/(.+)$/.exec(key) ?? [];
  return { namespace, name };
}

export function keyIn(namespace: unknown, name: string): string {
  return typeof namespace !== "string" || ["", DEFAULT_NAMESPACE].includes(namespace) || name === ""
    ? name
    : `${namespace}/${name}`;
}

export const isWildcard = (key: string) => splitKey(key).name === "*";

/**
 * Returns whether an intention's source or destination `pattern` matches a service. A bare `*` matches only one
 * namespace.
 */
export function covers(pattern: string, key: string): boolean {
  const [wide, narrow] = [splitKey(pattern.toLowerCase()), splitKey(key.toLowerCase())];
  return [ALL_NAMESPACES, narrow.namespace].includes(wide.namespace) && ["*", narrow.name].includes(wide.name);
}

type JsonObject = Record<string, unknown>;
type Rename = (namespace: unknown, name: string) => string;

/** Fields with arbitrary user content, which must not be converted. */
const FREE_FORM = ["Meta", "NodeMeta", "LegacyMeta", "Config", "Arguments"];

/**
 * Returns the name and ID fields of an object, each with its namespace. `own` is the namespace of the enclosing
 * object.
 */
function namesIn(object: JsonObject, own: unknown): [field: string, namespace: unknown][] {
  const { Namespace } = object;
  if ("SourceName" in object)
    return [
      ["SourceName", object.SourceNS],
      ["DestinationName", object.DestinationNS],
    ];
  if ("DestinationName" in object) return [["DestinationName", object.DestinationNamespace ?? own]];
  if ("DestinationServiceName" in object)
    return [
      ["DestinationServiceName", own],
      ["DestinationServiceID", own],
    ];
  if ("CheckID" in object)
    return [
      ["ServiceName", Namespace],
      ["ServiceID", Namespace],
    ];
  return typeof object.Service === "string"
    ? [
        ["Service", Namespace],
        ["ID", Namespace],
      ]
    : [["Name", Namespace]];
}

function renamed(value: unknown, rename: Rename, own?: unknown): unknown {
  if (Array.isArray(value)) return value.map((item) => renamed(item, rename, own));
  if (typeof value !== "object" || value === null) return value;
  const object = { ...value } as JsonObject;
  // Do not convert a change log record, because its entry versions are displayed and restored verbatim.
  if (object.Kind === "config-entry") return value;
  for (const [member, inner] of Object.entries(object)) {
    if (!FREE_FORM.includes(member)) object[member] = renamed(inner, rename, object.Namespace ?? own);
  }
  for (const [field, namespace] of namesIn(object, own)) {
    const name = object[field];
    if (typeof name === "string") object[field] = rename(namespace, name);
  }
  return object;
}

/** Returns a copy of a response or entry in which names are replaced by keys. The namespace fields are kept. */
export const withKeys = <T>(value: T) => renamed(value, keyIn) as T;

/** Reverses {@link withKeys}, for request bodies. */
export const withoutKeys = <T>(value: T) =>
  renamed(value, (namespace, key) => (keyIn(namespace, splitKey(key).name) === key ? splitKey(key).name : key)) as T;

/**
 * Returns the `Name` and `Namespace` fields for a key, in the form that {@link withKeys} produces. For a reference
 * inside an entry, `own` is the namespace of that entry.
 */
export function nameMembers(key: string, own = DEFAULT_NAMESPACE): { Name: string; Namespace?: string } {
  const { namespace, name } = splitKey(key);
  return {
    Name: keyIn(namespace, name),
    ...((namespace !== DEFAULT_NAMESPACE || own !== DEFAULT_NAMESPACE) && { Namespace: namespace }),
  };
}
