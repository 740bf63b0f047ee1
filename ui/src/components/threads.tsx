import { useRef } from "preact/hooks";

import { clock } from "../core/format";
import { link } from "../core/router";
import { threadCount } from "../data/calls";
import type { StepCounts } from "../data/observations";
import { labelSides } from "./mark-labels";
import { useWidth } from "./use-width";

/** The time range of all timelines and charts, which covers the last 15 minutes. */
export interface TimeWindow {
  fromMillis: number;
  untilMillis: number;
  /** Events drawn as vertical lines, such as configuration changes. */
  marks: readonly TimeMark[];
  /** The selected time, or `undefined` for the current time. */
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
  /** Requests per step of the busiest call, used as the scale. */
  busiest: number;
  /** Called with the time that the user clicked. */
  onChoose?: (millis: number) => void;
}

/**
 * Timeline of a call's traffic. The number of horizontal lines ("threads") shows the request rate. Filled marks
 * show failures, and hollow marks show refusals.
 */
export function Threads({ window, series, busiest, onChoose }: ThreadsProps) {
  const width = 100 / (series.length || 1);
  const choose = (event: MouseEvent) => {
    const box = (event.currentTarget as Element).getBoundingClientRect();
    onChoose?.(window.fromMillis + ((event.clientX - box.left) / box.width) * (window.untilMillis - window.fromMillis));
  };
  return (
    <svg class="threads" height="32" aria-hidden="true" onClick={onChoose && choose}>
      {window.marks.map((mark) => (
        <line
          key={mark.index}
          class="mark"
          x1={percents(place(window, mark.atMillis))}
          x2={percents(place(window, mark.atMillis))}
          y1="0"
          y2="100%"
        />
      ))}
      {runsOf(series, busiest).flatMap((run) =>
        Array.from({ length: run.threads }, (_, thread) => (
          <rect
            key={`${run.from} ${thread}`}
            class="run"
            x={percents(run.from * width)}
            width={percents((run.until - run.from) * width)}
            y={15.4 + (thread - (run.threads - 1) / 2) * 3}
            height="1.3"
          />
        )),
      )}
      {series.map(([, failures, refusals, denials = 0], step) => {
        if (refusals > 0 || (denials > 0 && failures === 0))
          return (
            <rect
              key={step}
              class={refusals > 0 ? "cut" : "cut denied"}
              x={percents((step + 0.29) * width)}
              width={percents(0.42 * width)}
              y="10.5"
              height="11"
              rx="1"
            />
          );
        return failures > 0 ? (
          <rect
            key={step}
            class="knot"
            x={percents((step + 0.25) * width)}
            width={percents(0.5 * width)}
            y="9"
            height="14"
            rx="1.5"
          />
        ) : null;
      })}
      <line
        class="cursor"
        x1={percents(place(window, window.at ?? window.untilMillis))}
        x2={percents(place(window, window.at ?? window.untilMillis))}
        y1="-1"
        y2="33"
      />
    </svg>
  );
}

interface ThreadRun {
  from: number;
  until: number;
  threads: number;
}

/** Number of steps on each side over which the rate is averaged, so that noise does not change the number of lines. */
const SMOOTHED_STEPS = 4;

function runsOf(series: readonly StepCounts[], busiest: number): ThreadRun[] {
  const runs: ThreadRun[] = [];
  const served = series.map(([requests, , refusals, denials = 0]) => Math.max(0, requests - refusals - denials));
  served.forEach((own, step) => {
    const near = served
      .slice(Math.max(0, step - SMOOTHED_STEPS), step + SMOOTHED_STEPS + 1)
      .filter((count) => count > 0);
    const threads = own > 0 ? threadCount(near.reduce((sum, count) => sum + count, 0) / near.length, busiest) : 0;
    const last = runs.at(-1);
    if (last?.threads === threads) last.until = step + 1;
    else runs.push({ from: step, until: step + 1, threads });
  });
  return runs;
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
        <a key={mark.index} href={link`changes?index=${mark.index}`}>
          <title>{`${clock(mark.atMillis)} ${mark.text}`}</title>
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

const STEP_MILLIS = 15_000;

/** A slider that selects a time within the window, with time labels below it. */
export function MomentSlider({
  window,
  onChoose,
}: {
  window: TimeWindow;
  onChoose: (millis: number | undefined) => void;
}) {
  const { fromMillis, untilMillis, at } = window;
  const ticks = [0, 1 / 3, 2 / 3, 1];
  const value = at ?? untilMillis;
  return (
    <div class="moment">
      <input
        type="range"
        aria-label="Selected time"
        aria-valuetext={at === undefined ? "now" : clock(value, true)}
        min={fromMillis}
        max={untilMillis}
        step={STEP_MILLIS}
        value={value}
        onInput={(event) => {
          const chosen = event.currentTarget.valueAsNumber;
          onChoose(chosen > untilMillis - STEP_MILLIS ? undefined : chosen);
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
