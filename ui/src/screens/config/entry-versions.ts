/** Versions of a config entry, or of one part of it, such as an intention. */
import type { RecordHistory, RecordVersion } from "../../data/history";
import type { ConfigEntry } from "./config-entry";

export interface EntryVersion extends RecordVersion {
  Entry: ConfigEntry | null;
  /** Whether the entry had a secret, which history never stores. Such a version cannot be restored. */
  SecretOmitted?: boolean;
}

/** Response of `GET /v1/config/KIND/NAME?history`. */
export interface EntryVersions extends RecordHistory<EntryVersion> {
  /** Set in a secondary datacenter if the entry is replicated from the primary. */
  PrimaryDatacenter?: string;
}

/**
 * Returns the versions that changed a part of an entry. `textOf` returns the part, or `""` if it is absent.
 * `createIndex` is that of the stored entry, if there is one.
 */
export function versionsOfPart(
  versions: readonly EntryVersion[],
  textOf: (version: EntryVersion) => string,
  createIndex?: unknown,
): EntryVersion[] {
  const texts = versions.map(textOf);
  return versions.flatMap((version, place): EntryVersion[] => {
    if (texts[place] === (texts[place + 1] ?? "")) return [];
    const { ModifyIndex, ModifyTime, Entry } = version;
    // Unless the oldest stored version created the entry, someone else may have written the part earlier.
    if (place === versions.length - 1 && ![createIndex, Entry?.CreateIndex].includes(ModifyIndex))
      return [{ ModifyIndex, ModifyTime, Entry, Deleted: false, mayBeOlder: true }];
    return [{ ...version, Deleted: texts[place] === "" }];
  });
}
