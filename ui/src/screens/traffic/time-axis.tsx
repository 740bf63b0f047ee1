import { useMemo } from "preact/hooks";

import { MomentSlider, SelectionNote, Threads, TimeMarks, type TimeWindow } from "../../components/threads";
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
  const sum = useMemo(() => sumOfSeries(rows.map((row) => series.get(row.key) ?? [])), [rows, series]);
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
