/**
 * Names of services with their namespace.
 *
 * Screens know a service by its key: `db` in `default`, and `shop/db` elsewhere. Consul's answers have the two parts apart, so
 * {@link withKeys} converts them when they arrive.
 */

export const DEFAULT_NAMESPACE = "default";
export const ALL_NAMESPACES = "*";

export interface ServiceName {
  namespace: string;
  name: string;
}

/** The parts of a key. Only outside the mesh can a name in `default` have a slash. */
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

/** Whether a source or destination of an intention stands for a service. `*` is about one namespace. */
export function covers(pattern: string, key: string): boolean {
  const [wide, narrow] = [splitKey(pattern.toLowerCase()), splitKey(key.toLowerCase())];
  return [ALL_NAMESPACES, narrow.namespace].includes(wide.namespace) && ["*", narrow.name].includes(wide.name);
}

type JsonObject = Record<string, unknown>;
type Rename = (namespace: unknown, name: string) => string;

/** Members with whatever users write. */
const FREE_FORM = ["Meta", "NodeMeta", "LegacyMeta", "Config", "Arguments"];

/** The members with a name or id, each with its namespace. `own`: that of the enclosing object. */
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
  // The versions of a changed entry are shown and restored as they are.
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

/** An answer or an entry with keys in place of names. The members with the namespaces stay. */
export const withKeys = <T>(value: T) => renamed(value, keyIn) as T;

/** The reverse of {@link withKeys}, for what is written. */
export const withoutKeys = <T>(value: T) =>
  renamed(value, (namespace, key) => (keyIn(namespace, splitKey(key).name) === key ? splitKey(key).name : key)) as T;

/** `Name` and `Namespace` of an entry, or of a reference in one of the namespace `own`, as {@link withKeys} leaves them. */
export function nameMembers(key: string, own = DEFAULT_NAMESPACE): { Name: string; Namespace?: string } {
  const { namespace, name } = splitKey(key);
  return {
    Name: keyIn(namespace, name),
    ...((namespace !== DEFAULT_NAMESPACE || own !== DEFAULT_NAMESPACE) && { Namespace: namespace }),
  };
}
