/** The records of `/v1/namespaces`. */
import { useResource, type Resource } from "../../core/resource";

export interface NamespaceRecord {
  Name: string;
  Description?: string;
  Meta?: Readonly<Record<string, string>> | null;
  /** The nodes to which the namespace is granted. */
  Hosts?: readonly string[];
  ModifyIndex?: number;
}

/**
 * Loads the namespaces. The selector and the screen share this resource, so reloading it updates both. No topic
 * announces changes of namespaces, but a new namespace is usually followed by a service or a config entry.
 */
export const useNamespaces = (): Resource<NamespaceRecord[]> =>
  useResource<NamespaceRecord[]>("/v1/namespaces", ["services", "config"], { atMostEveryMillis: 5_000 });

export type MetaRow = readonly [key: string, value: string];

/** Returns the metadata without its blank rows, or a message if it is invalid. */
export function metaOf(rows: readonly MetaRow[]): Record<string, string> | string {
  const pairs = rows.filter(([key, value]) => key + value !== "");
  const keys = pairs.map(([key]) => key);
  if (keys.includes("")) return "Each metadata value needs a key.";
  const repeated = keys.find((key, place) => keys.indexOf(key) !== place);
  return repeated === undefined ? Object.fromEntries(pairs) : `The metadata key ${repeated} appears twice.`;
}
