/** Decodes KV values either as text that can be edited without loss or as raw bytes. */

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
  CreateIndex: number;
  ModifyIndex: number;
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
