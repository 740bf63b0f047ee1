import { openSignIn } from "../core/sign-in";
import { blindSpots, type ReportState } from "../data/findings";
import { Icon } from "./icon";

/** Says what the findings do not cover, if anything. */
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
