import { BlindSpots } from "../../components/blind-spots";
import { Evidence } from "../../components/evidence";
import { Icon } from "../../components/icon";
import { sentence } from "../../core/format";
import type { GroupedFinding } from "../../data/findings";
import { useFindings } from "../../data/use-findings";
import { Consequences } from "./consequences";
import { RemedyText } from "./remedy";

/**
 * Shows the findings about one call or service. A consequence is shown under its cause, together with the remedy
 * for the cause.
 */
export function RelatedFindings({ matches }: { matches: (finding: GroupedFinding) => boolean }) {
  const { report, findings } = useFindings();
  const causes = findings.filter((cause) => matches(cause) || cause.consequences.some(matches));
  if (causes.length === 0) return <BlindSpots of={report} />;
  return (
    <>
      {causes.map((cause) => (
        <FindingSummary key={cause.key} cause={cause} matches={matches} />
      ))}
    </>
  );
}

/** Shows a root cause with its remedy, its evidence, and the consequences that `matches` selects. */
export function FindingSummary({
  cause,
  matches,
}: {
  cause: GroupedFinding;
  matches: (finding: GroupedFinding) => boolean;
}) {
  return (
    <div class="trouble">
      <Icon kind={cause.Status === "critical" ? "fails" : "warning"} />
      <div>
        <p>
          <b>{sentence(cause.Detail)}</b>
        </p>
        {cause.Hint && <RemedyText text={cause.Hint} />}
        <Evidence of={cause.Evidence} />
        <Consequences findings={cause.consequences.filter(matches)} />
      </div>
    </div>
  );
}
