/**
 * Tokenizes JSON for highlighting and locates the first syntax error.
 *
 * The errors of `JSON.parse` are not usable for this, because they differ between browsers and usually lack a
 * position.
 */

export type JsonPartKind = "key" | "text" | "number" | "word" | "mark" | "space" | "error";

export interface JsonPart {
  kind: JsonPartKind;
  text: string;
}

export interface JsonProblem {
  /** One-based line and column of the error. */
  line: number;
  column: number;
  text: string;
}

const TOKEN =
  /(\s+)|("(?:[^"\\\u0000-\u001f]|\\(?:["\\/bfnrt]|u[\da-fA-F]{4}))*")|(-?(?:0|[1-9]\d*)(?:\.\d+)?(?:[eE][+-]?\d+)?)(?![\w.])|(true|false|null)(?!\w)|([{}[\],:])|([^\s"{}[\],:]+|")/gy;

/** Splits JSON text into tokens. Concatenating the tokens yields the original text. */
export function jsonParts(text: string): JsonPart[] {
  const parts: JsonPart[] = [];
  TOKEN.lastIndex = 0;
  for (let found = TOKEN.exec(text); found; found = TOKEN.exec(text)) {
    const kinds: JsonPartKind[] = ["space", "text", "number", "word", "mark", "error"];
    parts.push({ kind: kinds[found.slice(1).findIndex(Boolean)] ?? "error", text: found[0] });
  }
  parts.forEach((part, index) => {
    const next = parts.slice(index + 1, index + 3).find((other) => other.kind !== "space");
    if (part.kind === "text" && next?.text === ":") part.kind = "key";
  });
  return parts;
}

/** Returns the first syntax error, or `undefined` if the text is valid JSON. */
export function jsonProblem(text: string): JsonProblem | undefined {
  try {
    JSON.parse(text);
    return undefined;
  } catch {
    return { text: "This is not JSON.", ...positionAt(text, text.length), ...firstProblem(text) };
  }
}

/** Finds the first error by checking each token against the JSON grammar (RFC 8259). */
function firstProblem(text: string): JsonProblem | undefined {
  const open: string[] = [];
  let state = "value" as "value" | "first" | "key" | "colon" | "after";
  let at = 0;
  const problem = (message: string): JsonProblem => ({ ...positionAt(text, at), text: message });
  for (const part of jsonParts(text)) {
    const { kind, text: token } = part;
    if (kind === "error")
      return problem(
        token.startsWith('"')
          ? "This string has no closing quote, or a \\ before the wrong letter."
          : `${token.slice(0, 20)} is not a JSON value. Strings need double quotes.`,
      );
    const isText = kind === "key" || kind === "text";
    if (kind !== "space") {
      const inObject = open.at(-1) === "{";
      if (state === "after") {
        if (open.length === 0) return problem("There is text after the end.");
        if (token === ",") state = inObject ? "key" : "value";
        else if (token === (inObject ? "}" : "]")) open.pop();
        else return problem(`A comma or ${inObject ? "}" : "]"} is missing here.`);
      } else if (state === "colon") {
        if (token !== ":") return problem("A colon is missing here.");
        state = "value";
      } else if (state === "key" || (state === "first" && inObject)) {
        if (isText) {
          state = "colon";
        } else if (state === "first" && token === "}") {
          open.pop();
          state = "after";
        } else
          return problem(
            token === "}" ? "There is an extra comma before this." : "A name in double quotes is missing here.",
          );
      } else if (state === "first" && token === "]") {
        open.pop();
        state = "after";
      } else if (token === "{" || token === "[") {
        open.push(token);
        state = "first";
      } else if (kind === "mark") {
        return problem(token === "]" ? "There is an extra comma before this." : "A value is missing here.");
      } else {
        state = "after";
      }
    }
    at += token.length;
  }
  if (text.trim() === "") return problem("There is nothing yet.");
  const ends = open.at(-1) === "{" ? "}" : "]";
  return problem(open.length > 0 ? `A closing ${ends} is missing.` : "A value is missing.");
}

function positionAt(text: string, index: number): { line: number; column: number } {
  const before = text.slice(0, index).split("\n");
  return { line: before.length, column: (before.at(-1)?.length ?? 0) + 1 };
}
