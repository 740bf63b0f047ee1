/** Decodes KV values either as text that can be edited without loss or as raw bytes. */
import type { RecordHistory, RecordVersion } from "../../data/history";

/** An element of the response of `GET /v1/kv/KEY`. */
export interface KeyRecord {
  Key: string;
  /** Base64-encoded value, or `null` if the value is empty. */
  Value: string | null;
  /** Flags of the key. Values above 2^53 are rounded, so use {@link flagsOf} for the exact value. */
  Flags: number;
  LockIndex: number;
  /** Id of the session that holds the lock. */
  Session?: string;
  /** Time to live, such as `30s`. Absent if the key does not expire. */
  TTL?: string;
  ExpiresAt?: string;
  CreateIndex: number;
  ModifyIndex: number;
}

export type KeyVersion = RecordVersion & Pick<KeyRecord, "Value" | "Flags" | "TTL">;

/** Response of `GET /v1/kv/KEY?history`. */
export interface KeyHistory extends RecordHistory<KeyVersion> {
  /** The `kv-history` entry that applies to the key, or `null` if history is off. */
  Policy: { Name: string; Prefix: string; MaxVersions: number; MaxAge?: string } | null;
}

export interface KeyValue {
  bytes: Uint8Array<ArrayBuffer>;
  /**
   * The value as text, with LF line endings as in a text field. It is `undefined` if the bytes are not text or if a
   * text field would alter them.
   */
  text?: string;
  /** The line ending that the stored value uses. */
  lineEnd: "\n" | "\r\n";
}

export function decodeValue(base64: string | null): KeyValue {
  const bytes = Uint8Array.from(atob(base64 ?? ""), (character) => character.charCodeAt(0));
  let text: string;
  try {
    text = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(bytes);
  } catch {
    return { bytes, lineEnd: "\n" };
  }
  const lineEnd = text.includes("\r\n") ? "\r\n" : "\n";
  const plain = text.replaceAll("\r\n", "\n");
  const isText = !/[\0-\x08\x0b-\x1f\x7f]/.test(plain) && plain.replaceAll("\n", lineEnd) === text;
  return { bytes, lineEnd, ...(isText && { text: plain }) };
}

/**
 * Returns whether a value is a JSON object or array. Scalars are excluded because they are often valid JSON only by
 * accident.
 */
export function isJsonValue(text: string): boolean {
  try {
    return /^\s*[[{]/.test(text) && JSON.parse(text) !== undefined;
  } catch {
    return false;
  }
}

/** Extracts the flags from the raw response text, because JavaScript numbers are rounded above 2^53. */
export function flagsOf(answer: string): string {
  return /"Flags":\s*(\d+)/.exec(answer)?.[1] ?? "0";
}

const ROW_BYTES = 16;

/** Formats bytes as a hex dump with offsets and printable characters. */
export function hexDump(bytes: Uint8Array, bytesMax = 4_096): string {
  const rows: string[] = [];
  for (let start = 0; start < Math.min(bytes.length, bytesMax); start += ROW_BYTES) {
    const row = [...bytes.subarray(start, start + ROW_BYTES)];
    const numbers = row.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const characters = row.map((byte) => (byte > 31 && byte < 127 ? String.fromCharCode(byte) : "·")).join("");
    rows.push(`${start.toString(16).padStart(4, "0")}  ${numbers.padEnd(ROW_BYTES * 3)} ${characters}`);
  }
  return rows.join("\n");
}

/** Formats a version for a diff. Attributes come first, so that a version with the same value also shows a change. */
export function versionText({ Deleted, Value, Flags, TTL }: KeyVersion): string {
  if (Deleted) return "";
  const { bytes, text, lineEnd } = decodeValue(Value);
  const attributes = [
    TTL && `TTL ${shortDuration(TTL)}`,
    Flags !== 0 && `flags ${Number.isSafeInteger(Flags) ? Flags : Flags.toPrecision(15)}`,
    bytes.length === 0 && "empty",
    text === undefined ? `binary, size ${bytes.length}` : lineEnd === "\r\n" && "CRLF line endings",
  ].filter(Boolean);
  return (attributes.length > 0 ? `(${attributes.join(", ")})\n` : "") + (text ?? hexDump(bytes));
}

/** Removes the trailing zero units from a duration of the API, so that `720h0m0s` becomes `720h`. */
export const shortDuration = (text: string) => text.replace(/(?<=[hm])(0m)?0s$/, "");
