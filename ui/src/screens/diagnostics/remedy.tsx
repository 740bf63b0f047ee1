import { CopyButton } from "../../components/code";
import { hasPlaceholder } from "../../core/placeholders";

/** Words after which a sentence goes on. */
const PROSE =
  "and|or|to|on|if|in|for|it|itself|does|shows?|names|lists|finds|frees|describes|creates|makes|has|removes|again|with|then|when|there|as|is|prints|reports|says|sends|replaces|once|#";
/** A command with its arguments, as the remedies of `weft check` have them. */
const COMMAND = new RegExp(
  `\\b(?:weft|curl|journalctl|systemctl|top|du|ss|chronyc)(?: (?!(?:${PROSE})(?![\\w/-]))(?:[\\w=-]*'[^']*'|[^\\s,;()]*[^\\s,;:.()]))+`,
  "g",
);

/** The commands within a sentence. */
export function remedyCommands(text: string): string[] {
  return text.match(COMMAND) ?? [];
}

/** A remedy with its commands. Without placeholders, a button copies the first one: later ones may be a last resort, such as `force-leave`. */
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
