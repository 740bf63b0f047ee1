/** Changed records as JSON to compare, and what is needed to restore a config entry. */
import type { MissingRight } from "../../core/api-error";
import type { CatalogChange } from "../../data/observations";

export type JsonRecord = Readonly<Record<string, unknown>>;

/** Made by the servers: they differ with each change, and are no part of an entry. */
const MADE_BY_SERVERS = new Set(["CreateIndex", "ModifyIndex", "Hash", "Precedence"]);

/** The record without what the servers add; `undefined`: there is none. */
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

export interface EntryName {
  kind: string;
  name: string;
}

/** Some kinds have one entry alone, with a fixed name. */
export const entryTitle = ({ kind, name }: EntryName) => (kind === name ? kind : `${kind} ${name}`);

/** Kind and name of a changed config entry. */
export function entryOf(change: CatalogChange): EntryName | undefined {
  const [kind = "", ...name] = change.Name.split("/");
  return change.Kind === "config-entry" ? { kind, name: name.join("/") } : undefined;
}

/** The permission that is needed to write an entry. */
export function writeRight({ kind, name }: EntryName): MissingRight {
  if (kind === "service-intentions") return { right: "intention:write", name };
  return kind.startsWith("service-") ? { right: "service:write", name } : { right: "mesh:write", name: "" };
}

/** Changes with the same index were made together: `48`, `48.1`, …; links with the index alone open the first. */
export function changeKeys(changes: readonly CatalogChange[]): string[] {
  const seen = new Map<number, number>();
  return changes.map(({ Index }) => {
    const place = seen.get(Index) ?? 0;
    seen.set(Index, place + 1);
    return place === 0 ? String(Index) : `${Index}.${place}`;
  });
}
