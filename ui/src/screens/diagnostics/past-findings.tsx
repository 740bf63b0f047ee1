import { useEffect, useState } from "preact/hooks";

import { LoadedData } from "../../components/loaded-data";
import { names } from "../../core/format";
import { url } from "../../core/paths";
import { useResource } from "../../core/resource";
import { callTitle } from "../../data/call-names";
import { anomalyFindings, type GroupedFinding } from "../../data/findings";
import type { AnomalyReport } from "../../data/observations";
import { exactTime } from "../../data/time-range";
import { FindingSummary } from "./related-findings";

/** Delay before a newly selected time is read. Each read queries all agents, and a slider passes many times. */
const SETTLE_MILLIS = 300;

interface PastFindingsProps {
  /** The past time. Nothing is rendered if it is `undefined`. */
  at: number | undefined;
  /** Selects the findings about one call or service. By default, all findings are shown. */
  matches?: (finding: GroupedFinding) => boolean;
}

/** Shows the findings about traffic at a past time. */
export function PastFindings({ at, matches }: PastFindingsProps) {
  return at === undefined ? null : <FindingsAt at={at} matches={matches} />;
}

function FindingsAt({ at, matches = () => true }: PastFindingsProps & { at: number }) {
  const [settled, setSettled] = useState(at);
  useEffect(() => {
    const timer = setTimeout(() => setSettled(at), SETTLE_MILLIS);
    return () => clearTimeout(timer);
  }, [at]);
  const report = useResource<AnomalyReport>(url`/v1/internal/ui/anomalies?at=${settled}`);
  return (
    <section class="past-findings" aria-label="Findings at the selected time">
      <h2>Findings around {exactTime(settled)}</h2>
      <LoadedData of={report}>
        {({ Anomalies, NotEnoughData }) => {
          // Older servers answer with the current anomalies, which must not be shown as those of a past time.
          if (!NotEnoughData)
            return <p class="soft">The servers run an older version, which keeps no past findings.</p>;
          const causes = anomalyFindings(Anomalies).filter((cause) => [cause, ...cause.consequences].some(matches));
          const unjudged = NotEnoughData.map(({ Source, Destination }) => callTitle(Source, Destination));
          return (
            <>
              {causes.map((cause) => (
                <FindingSummary key={cause.key} cause={cause} matches={matches} />
              ))}
              <p class="soft">
                {causes.length === 0 && "No anomaly was found in the traffic. "}
                {unjudged.length > 0 && `Not enough data for ${names(unjudged)}. `}
                Other checks are not kept for past times.
              </p>
            </>
          );
        }}
      </LoadedData>
    </section>
  );
}
