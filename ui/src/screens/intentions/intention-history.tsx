import { prettyJson } from "../../components/code";
import { withoutKeys } from "../../core/service-name";
import { EntryHistory, type EntryPart } from "../config/entry-history";
import { sourceOf, withSource, type IntentionNames } from "./intention";

/** Lists the versions of one intention. A restore leaves the destination's other intentions unchanged. */
export function IntentionHistory({ names }: { names: IntentionNames }) {
  const part: EntryPart = {
    subject: `the intention ${names.source} → ${names.destination}`,
    textOf: (entry) => {
      const source = sourceOf(entry, names);
      return source ? prettyJson({ ...withoutKeys(source), Precedence: undefined, Type: undefined }) : "";
    },
    restored: (stored, earlier) => {
      const source = sourceOf(earlier, names);
      return source ? withSource(stored, names.destination, source) : stored;
    },
  };
  return <EntryHistory kind="service-intentions" name={names.destination} part={part} />;
}
