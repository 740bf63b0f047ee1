import { CopyButton } from "../../components/code";
import { hasPlaceholder } from "../../core/placeholders";

/** Words that mark the end of a command within a sentence. */
const PROSE =
  "and|or|to|on|if|in|for|it|itself|does|shows?|names|lists|finds|frees|describes|creates|makes|has|removes|again|with|then|when|there|as|is|prints|reports|says|sends|replaces|once|#";
/** Matches a command and its arguments in a remedy from `weft check`. */
const COMMAND = new RegExp(
  `\\b(?:weft|curl|journalctl|systemctl|top|du|ss|chronyc)(?: (?!(?:${PROSE})(?![\\w/-]))(?:[\\w=-]*'[^']*'|[^\\s,;()]*[^\\s,;:.()]))+`,
  "g",
);

/** Returns the commands contained in a sentence. */
export function remedyCommands(text: string): string[] {
  return text.match(COMMAND) ?? [];
}

/**
 * Shows a remedy with its commands formatted as code. If no command has a placeholder, a button copies the first
 * command. Later commands are not copied because they may be a last resort, such as `force-leave`.
 */
export function RemedyText({ text: remedy }: { text: string }) {
  const text = remedy.replace(/ +# (.*)$/, " ($1)");
  const commands = remedyCommands(text);
  const sentence = text.charAt(0).toUpperCase() + text.slice(1).replace(/\.$/, "");
  const startsWithCommand = commands[0] !== undefined && text.startsWith(commands[0]);
  const parts = (startsWithCommand ? text.replace(/\.$/, "") : sentence).split(COMMAND);
  return (
    <p class="remedy">
      {parts.map((part, index) => (
        <span key={index}>
          {part}
          {commands[index] && <code>{commands[index]}</code>}
        </span>
      ))}
      {commands[0] === text ? " " : ". "}
      {commands[0] !== undefined && !commands.some(hasPlaceholder) && (
        <CopyButton text={commands[0]} label={commands.length > 1 ? "Copy first command" : "Copy command"} />
      )}
    </p>
  );
}
