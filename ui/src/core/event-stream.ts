/**
 * An event of a `text/event-stream`. The UI reads the stream with `fetch`, because `EventSource` cannot send the
 * token header.
 */

export interface ServerEvent {
  name: string;
  data: string;
}

/** Maximum length of an unterminated event. A weft agent never sends events this large. */
const PENDING_CHARS_MAX = 1_000_000;

/** Splits a text stream into server-sent events, skipping comments. */
export class EventParser {
  private pending = "";

  /** Adds text, and returns the events that are now complete. */
  push(text: string): ServerEvent[] {
    this.pending = (this.pending + text).replaceAll("\r\n", "\n");
    const blocks = this.pending.split("\n\n");
    this.pending = blocks.pop() ?? "";
    if (this.pending.length > PENDING_CHARS_MAX) throw new Error("event without an end");
    return blocks.flatMap(parseEvent);
  }
}

function parseEvent(block: string): ServerEvent[] {
  let name = "message";
  const data: string[] = [];
  for (const line of block.split("\n")) {
    const [field = "", value = ""] = line.split(/: ?(.*)/s, 2);
    if (field === "event") name = value;
    if (field === "data") data.push(value);
  }
  return data.length === 0 ? [] : [{ name, data: data.join("\n") }];
}
