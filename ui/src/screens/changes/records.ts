/** Helpers for comparing changed records as JSON and for restoring config entries. */
import type { CatalogChange } from "../../data/observations";
import type { EntryName } from "../config/config-entry";

type JsonRecord = Readonly<Record<string, unknown>>;

/** Fields that the servers generate. They are not part of an entry's content. */
const MADE_BY_SERVERS = new Set(["CreateIndex", "ModifyIndex", "Hash", "Precedence"]);

/** Returns the record without server-generated fields, or `undefined` if there is no record. */
export function ownFields(record: unknown): JsonRecord | undefined {
  if (typeof record !== "object" || record === null) return undefined;
  const clean = (value: unknown): unknown => {
    if (Array.isArray(value)) return value.map(clean);
    if (typeof value !== "object" || value === null) return value;
    return Object.fromEntries(
      Object.entries(value).flatMap(([name, part]) => (MADE_BY_SERVERS.has(name) ? [] : [[name, clean(part)]])),
    );
  };
  return clean(record) as JsonRecord;
}

/** Returns the display title of an entry. The name is omitted if it equals the kind, as for `mesh`. */
export const entryTitle = ({ kind, name }: EntryName) => (kind === name ? kind : `${kind} ${name}`);

/** Returns the kind and name of the changed config entry, or `undefined` for other changes. */
export function entryOf(change: CatalogChange): EntryName | undefined {
  const [kind = "", ...name] = change.Name.split("/");
  return change.Kind === "config-entry" ? { kind, name: name.join("/") } : undefined;
}

/**
 * Returns a unique key for each change. Changes that share an index get the keys `48`, `48.1` and so on, so a link
 * with only the index opens the first of them.
 */
export function changeKeys(changes: readonly CatalogChange[]): string[] {
  const seen = new Map<number, number>();
  return changes.map(({ Index }) => {
    const place = seen.get(Index) ?? 0;
    seen.set(Index, place + 1);
    return place === 0 ? String(Index) : `${Index}.${place}`;
  });
}
