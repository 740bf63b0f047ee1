/** Words in capitals that commands take literally. */
const LITERAL =
  /^(GET|HEAD|PUT|POST|PATCH|DELETE|OPTIONS|HTTPS?|TCP|UDP|TLS|DNS|SRV|AAAA|JWT|RES|(SIG)?(HUP|TERM|CONT|KILL))$/;

/** Whether a command has a part that the user must replace, such as `NAME`, `<name>` or `…`. Environment variables are not such parts. */
export function hasPlaceholder(command: string): boolean {
  const words = command.match(/(?<![\w$%]|\$\{| -)[A-Z][A-Z_]+(?![\w=])/g) ?? [];
  return /<[\w -]+>|…/.test(command) || words.some((word) => !LITERAL.test(word));
}
