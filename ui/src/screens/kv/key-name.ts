/**
 * Converts key names to and from URLs and display text.
 *
 * Keys are arbitrary bytes. Each byte that is not valid UTF-8 is represented by a lone surrogate from U+DC80 to
 * U+DCFF, which valid text never contains. A name can therefore be split and joined like any string, and encoded in
 * a URL without loss.
 */
import type { EncodedText } from "../../core/paths";

/** Matches a percent-encoded sequence that may be one UTF-8 character, or else a single percent-encoded byte. */
const BYTES = /%F[0-7](?:%[89AB][\dA-F]){3}|%E[\dA-F](?:%[89AB][\dA-F]){2}|%[CD][\dA-F]%[89AB][\dA-F]|%[\dA-F]{2}/gi;
const LONE_BYTE = /[\udc80-\udcff]/gu;

/** Decodes a key name from a URL path. */
export function decodeName(encoded: string): string {
  return encoded.replace(BYTES, (bytes) => {
    try {
      return decodeURIComponent(bytes);
    } catch {
      return bytes.replace(/%(..)/g, (_, hex: string) => String.fromCharCode(0xdc00 + parseInt(hex, 16)));
    }
  });
}

/**
 * Encodes a key name for a UI or API path, and appends `ending`, such as `/edit`.
 *
 * Browsers and agents normalize paths with empty, `.` or `..` segments. To prevent this, the slashes in such names
 * are also encoded.
 */
export function encodeName(name: string, ending = ""): EncodedText {
  const parts = (name + ending).split("/");
  const isRewritten = parts.some((part, index) => /^\.{0,2}$/.test(part) && (part !== "" || index < parts.length - 1));
  const texts = name.split(LONE_BYTE).map((text) => encodeURIComponent(text.replace(/[\ud800-\udfff]/gu, "�")));
  const bytes = [...name.matchAll(LONE_BYTE)].map(
    ([byte]) => `%${(byte.charCodeAt(0) - 0xdc00).toString(16).toUpperCase()}`,
  );
  const encoded = texts.reduce((sum, text, index) => sum + (bytes[index - 1] ?? "") + text);
  return { encoded: (isRewritten ? encoded : encoded.replaceAll("%2F", "/")) + ending };
}

/** Returns a name for display. Invalid UTF-8 becomes `�`, as in API responses. */
export function nameText(name: string): string {
  return name.replace(/[\udc80-\udcff]+/gu, (bytes) =>
    new TextDecoder().decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0) - 0xdc00)),
  );
}

/** Returns the parent folder of a key or folder, with a trailing slash. The root folder is the empty string. */
export function folderOf(name: string): string {
  return name.slice(0, name.lastIndexOf("/", name.length - 2) + 1);
}

/** The folder and key that a URL below `kv/` selects. */
export interface KeyPlace {
  folder: string;
  /** The open key, if any. */
  key?: string;
  /** Whether the form for a new key is open. */
  isNew?: boolean;
}

/** Parses the path below `kv/`. The paths are those of the Consul UI: `app/`, `app/color/edit` and `app/create`. */
export function placeOf(encoded: string): KeyPlace {
  const [, before, verb] = /^(?:(.*)\/)?(edit|create)$/s.exec(encoded) ?? [];
  if (verb === "create")
    return { folder: before === undefined ? "" : decodeName(before).replace(/\/?$/, "/"), isNew: true };
  const name = decodeName(before ?? encoded);
  const isKey = before !== undefined || !/^$|\/$/.test(name);
  return isKey ? { folder: folderOf(name), key: name } : { folder: name };
}

/** A row in a folder listing. */
export interface FolderEntry {
  name: string;
  /** The name relative to the folder. */
  label: string;
  isFolder: boolean;
}

/** Builds a folder listing from the names that `keys&separator=/` returns. Subfolders come first. */
export function entriesOf(folder: string, names: readonly string[]): FolderEntry[] {
  const depth = folder.split("/").length - 1;
  const entries = names.map((name): FolderEntry => {
    // Strip the folder by segment count, because the API may have replaced invalid UTF-8 in the folder name.
    const label = name.split("/").slice(depth).join("/");
    return { name: folder + label, label, isFolder: label.endsWith("/") };
  });
  return entries.sort((a, b) => Number(b.isFolder) - Number(a.isFolder));
}

/** Counts the keys in each subfolder of `folder`. `names` lists all keys below `folder`. */
export function countFolders(folder: string, names: readonly string[]): Map<string, number> {
  const depth = folder.split("/").length - 1;
  const counts = new Map<string, number>();
  for (const name of names) {
    const parts = name.split("/").slice(depth);
    if (parts.length > 1) counts.set(`${parts[0] ?? ""}/`, (counts.get(`${parts[0] ?? ""}/`) ?? 0) + 1);
  }
  return counts;
}

/** Suggests a `kv-history` entry for a key. The entry covers the key's folder, but never the whole store. */
export function historyEntryFor(key: string): { name: string; prefix: string } {
  const prefix = nameText(folderOf(key) || key);
  return {
    name:
      prefix
        .toLowerCase()
        .match(/[a-z\d]+/g)
        ?.join("-") ?? "keys",
    prefix,
  };
}

/** Quotes a name, if necessary, so that it is a single shell word. */
export function shellWord(name: string): string {
  return /^[\w@%+=:,./-]+$/.test(name) ? name : `'${name.replaceAll("'", "'\\''")}'`;
}
