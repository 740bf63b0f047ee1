import { openSignIn } from "../core/sign-in";
import { blindSpots, type ReportState } from "../data/findings";
import { Icon } from "./icon";

/** Shows a banner that explains why the findings may be incomplete. Renders nothing if they are complete. */
export function BlindSpots({ of: report }: { of: ReportState }) {
  const spots = blindSpots(report);
  if (spots.length === 0) return null;
  return (
    <p class="banner blind-spots" role="status">
      <Icon kind="question" />
      <span>
        {spots.join(" ")}{" "}
        {(report.error?.kind === "denied" || report.data?.Complete === false) && (
          <button type="button" class="plain" onClick={openSignIn}>
            Sign in…
          </button>
        )}
      </span>
    </p>
  );
}
