import { useRef } from "preact/hooks";

import { clock, rate } from "../../core/format";
import { link } from "../../core/router";
import type { StepCounts } from "../../data/observations";
import { exactTime, periodWords } from "../../data/time-range";
import { labelSides } from "./mark-labels";
import { stripShapes, unknownRuns } from "./strip-shapes";
import { useWidth } from "../use-width";

/** The time axis of all timelines and charts. */
export interface TimeWindow {
  fromMillis: number;
  untilMillis: number;
  stepMillis: number;
  /** Whether the axis ends at the current time, so that its last step is unfinished. */
  isLive: boolean;
  /** Whether each step has data. If this is not set, all steps have data. */
  covered?: readonly boolean[];
  /** Events drawn as vertical lines, such as configuration changes. */
  marks: readonly TimeMark[];
  /** The selected time, or `undefined` if none is selected. */
  at?: number;
}

export interface TimeMark {
  atMillis: number;
  text: string;
  /** Catalog index of the change. */
  index: number;
}

const place = (window: TimeWindow, millis: number) =>
  (100 * (millis - window.fromMillis)) / (window.untilMillis - window.fromMillis || 1);
const percents = (value: number) => `${Math.round(value * 100) / 100}%`;

interface ThreadsProps {
  window: TimeWindow;
  /** Counts for each time step. If this is empty, only the marks are drawn. */
  series: readonly StepCounts[];
  /** Called with the time that the user clicked. */
  onChoose?: (millis: number) => void;
}

/**
 * Timeline of a call's traffic, with one bar per step. The label states the rate of the highest bar. Filled red
 * bars show failures, and hollow bars show refusals. Changes are marked above the bars, so that they cover no data.
 */
export function Threads({ window, series, onChoose }: ThreadsProps) {
  const { fromMillis, untilMillis, stepMillis, at } = window;
  const steps = (untilMillis - fromMillis) / stepMillis;
  const lastShare = window.isLive ? Math.min(1, steps - series.length + 1) : 1;
  const { peak, paths } = stripShapes(series, stepMillis / 1_000, (lastShare * stepMillis) / 1_000);
  const x = (millis: number) => percents(place(window, millis));
  const choose = (event: MouseEvent) => {
    const box = (event.currentTarget as Element).getBoundingClientRect();
    // Select the end of the clicked step, because the figures cover the time before the selection.
    const step = Math.ceil(((event.clientX - box.left) / box.width) * steps);
    onChoose?.(Math.min(untilMillis, fromMillis + step * stepMillis));
  };
  return (
    <svg class="threads" height="32" aria-hidden="true" onClick={onChoose && choose}>
      {window.marks.map((mark, index) => (
        <line key={index} class="tick" x1={x(mark.atMillis)} x2={x(mark.atMillis)} y1="3" y2="10" />
      ))}
      <svg y="12" height="18" viewBox={`0 0 ${steps} 1`} preserveAspectRatio="none">
        {unknownRuns(window.covered).map(({ from, until }) => (
          <rect key={from} class="no-data" x={from} width={until - from} height="1" />
        ))}
        {Object.entries(paths).map(([kind, path]) => path && <path key={kind} class={kind} d={path} />)}
      </svg>
      {peak > 0 && (
        <>
          <line class="peak" x2="100%" y1="12" y2="12" />
          <text y="10">{rate(peak)}/s</text>
        </>
      )}
      {at !== undefined && at >= fromMillis && at <= untilMillis && (
        <line class="cursor" x1={x(at)} x2={x(at)} y1="-1" y2="33" />
      )}
    </svg>
  );
}

const LABEL_CHARS_MAX = 30;

/** Renders the labelled change marks above the timelines. A label that does not fit is shown only on hover. */
export function TimeMarks({ window }: { window: TimeWindow }) {
  const axis = useRef<SVGSVGElement>(null);
  const width = useWidth(axis);
  const marks = [...window.marks]
    .sort((a, b) => a.atMillis - b.atMillis)
    .map((mark) => ({
      ...mark,
      place: place(window, mark.atMillis),
      label: mark.text.length > LABEL_CHARS_MAX ? `${mark.text.slice(0, LABEL_CHARS_MAX - 1)}…` : mark.text,
    }));
  const sides = labelSides(
    marks.map((mark) => ({ x: (mark.place * width) / 100, width: textWidth(mark.label) })),
    width,
  );
  return (
    <svg ref={axis} class="marks" height="34" role="group" aria-label="Changes">
      {marks.map((mark, index) => (
        <a key={index} href={link`changes?index=${mark.index}`}>
          <title>{`${exactTime(mark.atMillis)} ${mark.text}`}</title>
          <rect class="target" x={percents(mark.place)} y="0" width="24" height="34" />
          <line class="mark" x1={percents(mark.place)} x2={percents(mark.place)} y1="19" y2="34" />
          {sides[index] && (
            <text x={percents(mark.place)} y="13" text-anchor={sides[index] === "before" ? "end" : "start"}>
              {mark.label}
            </text>
          )}
        </a>
      ))}
    </svg>
  );
}

let measure: CanvasRenderingContext2D | null = null;

/** Returns the rendered width of a label in pixels. */
function textWidth(text: string): number {
  measure ??= document.createElement("canvas").getContext("2d");
  if (!measure) return text.length * 7;
  measure.font = `12px ${getComputedStyle(document.body).fontFamily}`;
  return measure.measureText(text).width;
}

/** Invites the user to select a moment, or offers to clear the selection. */
export function SelectionNote({ window, onChoose }: { window: TimeWindow; onChoose: (millis: undefined) => void }) {
  return window.at === undefined ? (
    <span class="soft">Select a time to see its traffic and findings</span>
  ) : (
    <span>
      Traffic at {exactTime(window.at)}{" "}
      <button type="button" class="plain" onClick={() => onChoose(undefined)}>
        Clear selection
      </button>
    </span>
  );
}

/** Describes the time axis for use after "the", such as `last 15 minutes`. */
export const axisWords = ({ fromMillis, untilMillis, stepMillis, isLive }: TimeWindow) =>
  periodWords({
    millis: Math.ceil((untilMillis - fromMillis) / stepMillis) * stepMillis,
    until: isLive ? undefined : untilMillis,
  });

/** A slider that selects a time within the window, with time labels below it. */
export function MomentSlider({
  window,
  onChoose,
}: {
  window: TimeWindow;
  onChoose: (millis: number | undefined) => void;
}) {
  const { fromMillis, untilMillis, stepMillis, at } = window;
  const ticks = [0, 1 / 3, 2 / 3, 1];
  const value = at ?? untilMillis;
  return (
    <div class="moment">
      <input
        type="range"
        aria-label="Selected time"
        aria-valuetext={at === undefined && window.isLive ? "now" : exactTime(value)}
        min={fromMillis}
        max={untilMillis}
        step={stepMillis}
        value={value}
        onInput={(event) => {
          const chosen = event.currentTarget.valueAsNumber;
          onChoose(chosen > untilMillis - stepMillis ? undefined : chosen);
        }}
      />
      <span class="ticks" aria-hidden="true">
        {ticks.map((tick) => (
          <span key={tick}>{clock(fromMillis + tick * (untilMillis - fromMillis))}</span>
        ))}
      </span>
    </div>
  );
}
