import { useMemo } from "preact/hooks";

import { MomentSlider, SelectionNote, Threads, TimeMarks, type TimeWindow } from "../../components/charts/threads";
import { sumOfSeries, type CallRow } from "../../data/calls";
import type { StepCounts } from "../../data/observations";

interface TimeAxisProps {
  rows: readonly CallRow[];
  /** Whether a filter hides some of the calls. */
  isFiltered: boolean;
  series: ReadonlyMap<string, readonly StepCounts[]>;
  window: TimeWindow;
  onChoose: (millis: number | undefined) => void;
}

/**
 * Shows the combined traffic of the visible calls over the time range, with changes as vertical lines. The
 * axis is sticky, so the graph stays visible while the user selects a time.
 */
export function TimeAxis({ rows, isFiltered, series, window, onChoose }: TimeAxisProps) {
  const sum = useMemo(() => sumOfSteps(rows.map((row) => series.get(row.key) ?? [])), [rows, series]);
  return (
    <section class="time-axis" aria-label="Moment">
      <div class="when">
        <b>{isFiltered ? "Filtered calls" : "All calls"}</b>
        <SelectionNote window={window} onChoose={onChoose} />
      </div>
      <div class="steps-of-all">
        <TimeMarks window={window} />
        <Threads window={window} series={sum} onChoose={onChoose} />
        <MomentSlider window={window} onChoose={onChoose} />
      </div>
    </section>
  );
}

/**
 * Failures and refusals below this share of the requests are not marked, because a sum of many calls always
 * contains some.
 */
const NORMAL_SHARE = 0.05;

function sumOfSteps(all: readonly (readonly StepCounts[])[]): StepCounts[] {
  const worth = (count: number, requests: number) => (count >= requests * NORMAL_SHARE ? count : 0);
  return sumOfSeries(all).map(([requests, failures, refusals]) => [
    requests,
    worth(failures, requests),
    worth(refusals, requests),
  ]);
}
