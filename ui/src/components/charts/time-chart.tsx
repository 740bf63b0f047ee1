import { useRef } from "preact/hooks";

import { clock } from "../../core/format";
import { exactTime } from "../../data/time-range";
import { axisTicks, linePath, timeTicks } from "./chart-scale";
import { unknownRuns } from "./strip-shapes";
import type { TimeWindow } from "./threads";
import { useWidth } from "../use-width";
import "./time-chart.css";

export interface ChartLine {
  name: string;
  /** Selects the colour and dash pattern of the line. */
  look: "main" | "lower" | "upper" | "failed" | "warning";
  /** One value per step from the start of the window, or `null` for a step without data. */
  values: readonly (number | null)[];
}

interface TimeChartProps {
  title: string;
  lines: readonly ChartLine[];
  /** Suffix of each axis label, such as ` ms`. */
  unit: string;
  /** Minimum upper bound of the y-axis, so that noise does not fill the chart. */
  axisMin?: number;
  format: (value: number) => string;
  window: TimeWindow;
  /** The step whose values the legend shows, or `undefined` for the latest step. */
  pointed: number | undefined;
  onPoint: (step: number | undefined) => void;
}

const HEIGHT = 150;
const MARGIN = { top: 12, right: 18, bottom: 22, left: 60 };

/**
 * A time series chart that marks changes with vertical lines. The pointer or the arrow keys select the time whose
 * values the legend shows.
 */
export function TimeChart({ title, lines, unit, axisMin = 0, format, window, pointed, onPoint }: TimeChartProps) {
  const { stepMillis } = window;
  const frame = useRef<HTMLElement>(null);
  const [right, bottom] = [Math.max(MARGIN.left + 1, useWidth(frame) - MARGIN.right), HEIGHT - MARGIN.bottom];
  const ticks = axisTicks(Math.max(axisMin, ...lines.flatMap(({ values }) => values.map((value) => value ?? 0))));
  const pixelsPerMilli = (right - MARGIN.left) / (window.untilMillis - window.fromMillis);
  const x = (millis: number) => Math.min(right, MARGIN.left + (millis - window.fromMillis) * pixelsPerMilli);
  const y = (value: number) => bottom - (value / (ticks.at(-1) ?? 1)) * (bottom - MARGIN.top);
  const endOf = (step: number) => Math.min(window.untilMillis, window.fromMillis + (step + 1) * stepMillis);
  const last = (lines[0]?.values.length ?? 1) - 1;
  const step = Math.max(0, Math.min(last, pointed ?? last));
  const valueText = ({ values }: ChartLine) =>
    typeof values[step] === "number" ? format(values[step]) : window.covered?.[step] === false ? "no data" : "–";
  const move = (event: KeyboardEvent) => {
    const next = { ArrowLeft: step - 1, ArrowRight: step + 1, Home: 0, End: last }[event.key];
    if (next === undefined) return;
    event.preventDefault();
    onPoint(next);
  };
  return (
    <figure ref={frame} class="chart">
      <figcaption>
        <b>{title}</b> <span class="soft">at {exactTime(endOf(step))}</span>
      </figcaption>
      <div
        role="slider"
        tabIndex={0}
        aria-label={`${title} over time`}
        aria-valuemin={0}
        aria-valuemax={last}
        aria-valuenow={step}
        aria-valuetext={`${exactTime(endOf(step))}: ${lines.map((line) => `${line.name} ${valueText(line)}`).join(", ")}`}
        onKeyDown={move}
        onPointerMove={(event) =>
          onPoint(
            Math.round(
              (event.clientX - event.currentTarget.getBoundingClientRect().left - MARGIN.left) /
                pixelsPerMilli /
                stepMillis,
            ) - 1,
          )
        }
        onPointerLeave={() => onPoint(undefined)}
        onBlur={() => onPoint(undefined)}
      >
        <svg height={HEIGHT} aria-hidden="true">
          {unknownRuns(window.covered).map(({ from, until }) => (
            <path
              key={from}
              class="no-data"
              d={`M${x(endOf(from - 1))} ${MARGIN.top}H${x(endOf(until - 1))}V${bottom}H${x(endOf(from - 1))}Z`}
            />
          ))}
          {ticks.map((tick) => (
            <g key={tick}>
              <path class={tick === 0 ? "chart-axis" : "chart-grid"} d={`M${MARGIN.left} ${y(tick)}H${right}`} />
              <text x={MARGIN.left - 6} y={y(tick) + 4} text-anchor="end">
                {tick < 1_000 ? `${tick}${unit}` : format(tick)}
              </text>
            </g>
          ))}
          {timeTicks(window.fromMillis, window.untilMillis, -60_000 * new Date().getTimezoneOffset()).map((millis) => (
            <g key={millis}>
              <path class="chart-axis" d={`M${x(millis)} ${bottom}v4`} />
              <text x={x(millis)} y={HEIGHT - 5} text-anchor="middle">
                {clock(millis)}
              </text>
            </g>
          ))}
          {window.marks.map((mark, index) => (
            <g key={index}>
              <title>{`${exactTime(mark.atMillis)} ${mark.text}`}</title>
              <path class="mark" d={`M${x(mark.atMillis)} 8V${bottom}`} />
              <path class="chart-change" d={`M${x(mark.atMillis) - 4} 1h8l-4 7Z`} />
            </g>
          ))}
          {[...lines].reverse().map(({ name, look, values }) => (
            <path key={name} class={`chart-line chart-${look}`} d={linePath(values, (at) => x(endOf(at)), y)} />
          ))}
          {pointed !== undefined && <path class="chart-axis" d={`M${x(endOf(step))} ${MARGIN.top}V${bottom}`} />}
        </svg>
      </div>
      <ul class="chart-legend">
        {lines.map((line) => (
          <li key={line.name}>
            <svg viewBox="0 0 18 8" aria-hidden="true">
              <path class={`chart-line chart-${line.look}`} d="M1 4H17" />
            </svg>
            {line.name} <b>{valueText(line)}</b>
          </li>
        ))}
      </ul>
    </figure>
  );
}
