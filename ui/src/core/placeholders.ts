/** Uppercase words that are literal command arguments rather than placeholders. */
const LITERAL =
  /^(GET|HEAD|PUT|POST|PATCH|DELETE|OPTIONS|HTTPS?|TCP|UDP|TLS|DNS|SRV|AAAA|JWT|RES|(SIG)?(HUP|TERM|CONT|KILL))$/;

/**
 * Returns whether a command contains a placeholder that the user must replace, such as `NAME`, `<name>` or `…`.
 * Environment variables are not placeholders.
 */
export function hasPlaceholder(command: string): boolean {
  const words = command.match(/(?<![\w$%]|\$\{| -)[A-Z][A-Z_]+(?![\w=])/g) ?? [];
  return /<[\w -]+>|…/.test(command) || words.some((word) => !LITERAL.test(word));
}
