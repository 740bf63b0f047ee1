/**
 * Returns whether a pattern of a glob rule matches a whole name. `*` matches within one segment, and a final `**`
 * matches the rest. An invalid pattern matches nothing.
 */
export function matchesGlob(pattern: string, name: string, separator: "/" | "."): boolean {
  // Replace each wildcard with a character that no name contains, so that an escaped star stays an ordinary one.
  const marked = pattern.replace(/\\([*\\])|\*/g, (_, escaped?: string) => escaped ?? "\0");
  const takesRest = marked.endsWith("\0\0");
  if (marked.slice(0, -1).includes("\0\0")) return false;
  const [segments, parts] = [marked.split(separator), name.split(separator)];
  if (takesRest ? parts.length < segments.length : parts.length !== segments.length) return false;
  return segments.every((segment, place) => matchesSegment(segment.split("\0"), parts[place] ?? ""));
}

/** `texts` has the texts between the wildcards. A regular expression would backtrack on patterns with many stars. */
function matchesSegment([first = "", ...texts]: readonly string[], part: string): boolean {
  const last = texts.pop();
  if (last === undefined) return part === first;
  let end = first.length;
  for (const text of texts) {
    const start = part.indexOf(text, end);
    if (start < 0) return false;
    end = start + text.length;
  }
  return part.startsWith(first) && part.slice(end).endsWith(last);
}
