/** Computes the axis ticks and line paths of charts. */

/** Returns up to five round tick values, from 0 to at least `max`. */
export function axisTicks(max: number): number[] {
  if (!(max > 0)) return [0, 1];
  const magnitude = 10 ** Math.floor(Math.log10(max / 4));
  const step =
    magnitude *
    ([1, 2, 2.5, 5].find((factor) => factor * magnitude * 4 >= max && (factor !== 2.5 || magnitude === 10)) ?? 10);
  return Array.from({ length: Math.ceil(max / step) + 1 }, (_, index) => Number((index * step).toPrecision(3)));
}

const TIME_TICK_MINUTES = [1, 2, 5, 10, 15, 30, 60, 120, 180, 360];
const TIME_TICKS_MAX = 4;

/** Returns round times between two times. `offsetMillis` is the offset of the local time zone from UTC. */
export function timeTicks(fromMillis: number, untilMillis: number, offsetMillis = 0): number[] {
  const least = (untilMillis - fromMillis) / TIME_TICKS_MAX / 60_000;
  const step = (TIME_TICK_MINUTES.find((minutes) => minutes >= least) ?? 360) * 60_000;
  const first = Math.ceil((fromMillis + offsetMillis) / step);
  return Array.from(
    { length: Math.floor((untilMillis + offsetMillis) / step) - first + 1 },
    (_, index) => (first + index) * step - offsetMillis,
  );
}

/** Returns an SVG path with a gap at each `null`. A value between two gaps is drawn as a dot. */
export function linePath(
  values: readonly (number | null)[],
  x: (step: number) => number,
  y: (value: number) => number,
): string {
  const part = (value: number | null, step: number) => {
    if (value === null) return "";
    const point = `${x(step).toFixed(1)} ${y(value).toFixed(1)}`;
    return typeof values[step - 1] === "number" ? `L${point}` : `M${point}h0.1`;
  };
  return values.map(part).join("");
}
