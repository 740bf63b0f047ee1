import { count, sentence } from "../core/format";
import { link } from "../core/router";
import { displayName, isService } from "../data/call-names";
import type { FindingEvidence } from "../data/observations";
import { exactTime } from "../data/time-range";
import { inRange } from "../data/use-time-range";
import { ValueList } from "./code";

/** Returns one line for each item, or `undefined` for an empty list, which `ValueList` omits. */
const lines = (items: readonly string[]) =>
  items.length > 0 ? items.map((text, index) => <div key={index}>{text}</div>) : undefined;

/** Shows what a finding is based on. The confidence and the number of gaps are visible even if it is collapsed. */
export function Evidence({ of: evidence, isOpen }: { of: FindingEvidence | null | undefined; isOpen?: boolean }) {
  if (!evidence) return null;
  const { Confidence, BeganMillis, Observations, Changes, Gaps, Affected } = evidence;
  const affected = Affected.map((name, index) => (
    <span key={name}>
      {index > 0 && ", "}
      {isService(name) ? <a href={inRange(link`services/${name}`)}>{name}</a> : displayName(name)}
    </span>
  ));
  return (
    <details class="evidence" open={isOpen}>
      <summary>
        Evidence: {Confidence} confidence
        {BeganMillis > 0 && `, began at ${exactTime(BeganMillis)}`}
        {Gaps.length > 0 && `, ${count(Gaps.length, "gap")}`}
      </summary>
      <ValueList
        values={{
          Observed: lines(Observations.map(sentence)),
          "Changed before": lines(Changes.map(({ AtMillis, Summary }) => `${exactTime(AtMillis)} ${Summary}`)),
          "Not observed": lines(Gaps.map(sentence)),
          Affected: affected.length > 0 ? affected : undefined,
        }}
      />
    </details>
  );
}
