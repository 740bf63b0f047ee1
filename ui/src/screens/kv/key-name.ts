/**
 * Names of keys, in addresses and as text.
 *
 * Keys are bytes, not text. In a name, each byte that is not part of UTF-8 text is a character from U+DC80 to U+DCFF, which
 * text never has: so a name can be split and joined like any other, and written into an address without a loss.
 */
import type { EncodedText } from "../../core/paths";

/** Bytes in an address: sequences that may be one character of UTF-8, or single bytes. */
const BYTES = /%F[0-7](?:%[89AB][\dA-F]){3}|%E[\dA-F](?:%[89AB][\dA-F]){2}|%[CD][\dA-F]%[89AB][\dA-F]|%[\dA-F]{2}/gi;
const LONE_BYTE = /[\udc80-\udcff]/gu;

/** Reads a name from an address. */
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
 * Writes a name into an address, of the UI or the API, with an `ending` such as `/edit`.
 *
 * Browsers and agents rewrite paths with the parts ``, `.` and `..`. In such names the slashes are encoded, too, which keeps
 * them as they are.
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

/** A name as text; bytes that are none become `�`, as in answers of the API. */
export function nameText(name: string): string {
  return name.replace(/[\udc80-\udcff]+/gu, (bytes) =>
    new TextDecoder().decode(Uint8Array.from(bytes, (byte) => byte.charCodeAt(0) - 0xdc00)),
  );
}

/** The folder of a key, or of another folder: with a slash at the end, or empty. */
export function folderOf(name: string): string {
  return name.slice(0, name.lastIndexOf("/", name.length - 2) + 1);
}

/** What an address below `kv/` selects. */
export interface KeyPlace {
  folder: string;
  /** The key that is open; `undefined`: none. */
  key?: string;
  /** A new key is being written. */
  isNew?: boolean;
}

/** Reads the address below `kv/`, with the paths of Consul's UI: `app/`, `app/color/edit`, `app/create`. */
export function placeOf(encoded: string): KeyPlace {
  const [, before, verb] = /^(?:(.*)\/)?(edit|create)$/s.exec(encoded) ?? [];
  if (verb === "create")
    return { folder: before === undefined ? "" : decodeName(before).replace(/\/?$/, "/"), isNew: true };
  const name = decodeName(before ?? encoded);
  const isKey = before !== undefined || !/^$|\/$/.test(name);
  return isKey ? { folder: folderOf(name), key: name } : { folder: name };
}

/** A row in the list of a folder. */
export interface FolderEntry {
  name: string;
  /** Without the folder. */
  label: string;
  isFolder: boolean;
}

/** What is in a folder, folders first, from the names that `keys&separator=/` returns. */
export function entriesOf(folder: string, names: readonly string[]): FolderEntry[] {
  const depth = folder.split("/").length - 1;
  const entries = names.map((name): FolderEntry => {
    // The API has replaced bytes of the folder that are not text; its slashes are still there.
    const label = name.split("/").slice(depth).join("/");
    return { name: folder + label, label, isFolder: label.endsWith("/") };
  });
  return entries.sort((a, b) => Number(b.isFolder) - Number(a.isFolder));
}

/** Number of keys in each folder below `folder`, from the names of all keys below it. */
export function countFolders(folder: string, names: readonly string[]): Map<string, number> {
  const depth = folder.split("/").length - 1;
  const counts = new Map<string, number>();
  for (const name of names) {
    const parts = name.split("/").slice(depth);
    if (parts.length > 1) counts.set(`${parts[0] ?? ""}/`, (counts.get(`${parts[0] ?? ""}/`) ?? 0) + 1);
  }
  return counts;
}

/** A name as one word of a shell command. */
export function shellWord(name: string): string {
  return /^[\w@%+=:,./-]+$/.test(name) ? name : `'${name.replaceAll("'", "'\\''")}'`;
}
