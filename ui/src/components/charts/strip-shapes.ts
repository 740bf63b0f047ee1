/** Computes the shapes of a traffic timeline. The x unit is one step, and the y unit is the height of the peak. */
import type { StepCounts } from "../../data/observations";

/** Minimum height of a bar of errors, so that errors at a low rate remain visible beside a high peak. */
const ERROR_HEIGHT_MIN = 0.16;
/** Failures and refusals below this share of a step's requests are normal, and are not drawn. */
const ERROR_SHARE_MIN = 0.01;
/** Time after which the rate of an unfinished step can set the scale. */
const SCALED_SECONDS_MIN = 10;

export interface StripShapes {
  /** The highest rate in requests per second, which has the full height. */
  peak: number;
  /** SVG paths by kind of request. */
  paths: Record<"served" | "failed" | "refused" | "denied", string>;
}

/**
 * Returns a bar for each step. `lastSeconds` is the time that has passed in the last step, whose bar would
 * otherwise look like a drop in traffic.
 */
export function stripShapes(series: readonly StepCounts[], stepSeconds: number, lastSeconds: number): StripShapes {
  const totals = series.map(([requests, , refusals, denials = 0]) => Math.max(requests, refusals + denials));
  const last = series.length - 1;
  const rates = totals.map((total, step) => total / (step === last ? Math.max(1, lastSeconds) : stepSeconds));
  // A few requests in a step that has just begun must not set the scale.
  const peak = Math.max(
    0,
    ...totals.map((total) => total / stepSeconds),
    lastSeconds < SCALED_SECONDS_MIN ? 0 : (rates[last] ?? 0),
  );
  const paths = { served: "", failed: "", refused: "", denied: "" };
  series.forEach(([, failures, refusals, denials = 0], step) => {
    const total = totals[step] ?? 0;
    if (total === 0) return;
    const height = Math.min(1, (rates[step] ?? 0) / peak);
    const bar = (bottom: number, size: number) =>
      `M${step + 0.15} ${(1 - bottom).toFixed(2)}v-${size.toFixed(2)}h.7v${size.toFixed(2)}z`;
    let bottom = 0;
    for (const [kind, part] of [
      ["failed", failures],
      ["refused", refusals],
      ["denied", denials],
    ] as const) {
      if (part < total * ERROR_SHARE_MIN) continue;
      const size = Math.max(ERROR_HEIGHT_MIN, (height * part) / total);
      paths[kind] += bar(bottom, size);
      bottom += size;
    }
    if (height > bottom + 0.005) paths.served += bar(bottom, Math.max(0.05, height - bottom));
  });
  return { peak, paths };
}

/** Returns the ranges of consecutive steps without data. `until` is exclusive. */
export function unknownRuns(covered: readonly boolean[] = []): { from: number; until: number }[] {
  const runs: { from: number; until: number }[] = [];
  covered.forEach((isCovered, step) => {
    if (isCovered) return;
    const last = runs.at(-1);
    if (last?.until === step) last.until += 1;
    else runs.push({ from: step, until: step + 1 });
  });
  return runs;
}
