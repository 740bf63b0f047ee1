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

const TIME_TICK_MILLIS = 300_000;

/** Returns the multiples of five minutes between two times. */
export function timeTicks(fromMillis: number, untilMillis: number): number[] {
  const first = Math.ceil(fromMillis / TIME_TICK_MILLIS);
  return Array.from(
    { length: Math.floor(untilMillis / TIME_TICK_MILLIS) - first + 1 },
    (_, index) => (first + index) * TIME_TICK_MILLIS,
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
