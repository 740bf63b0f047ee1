/**
 * Quotes a name as a single shell word. Anyone who can register a service controls its name, so quoting prevents
 * command injection in copied commands.
 */
export function shellWord(name: string): string {
  return /^[\w.:/@-]+$/.test(name) && !name.startsWith("-") ? name : `'${name.replaceAll("'", `'\\''`)}'`;
}
