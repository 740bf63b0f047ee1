/** Formats numbers, durations and times compactly. Values are not padded, because tables align them. */

/** Formats a per-second rate, such as `0.5`, `46` or `1.2 k`. */
export function rate(perSecond: number): string {
  if (perSecond > 0 && perSecond < 0.05) return "<0.1";
  return short(perSecond);
}

/** Formats a number with at most three digits and an SI prefix, such as `950`, `1.2 k` or `3.4 M`. */
export function short(value: number): string {
  const steps: [number, string][] = [
    [1e9, " G"],
    [1e6, " M"],
    [1e3, " k"],
  ];
  const [size, unit] = steps.find(([size]) => Math.abs(value) >= size * 0.9995) ?? [1, ""];
  const scaled = value / size;
  const digits = Math.abs(scaled) < 9.95 && !Number.isInteger(scaled) ? 1 : 0;
  return scaled.toFixed(digits).replace(/\.0$/, "") + unit;
}

/** Formats a size in bytes, such as `812 B` or `1.2 kB`. */
export function bytes(size: number): string {
  const text = short(size);
  return /\d$/.test(text) ? `${text} B` : `${text}B`;
}

/** Formats a fraction as a percentage, such as `5.2 %`. Small nonzero values are shown as `<0.1 %`. */
export function percent(share: number): string {
  const value = share * 100;
  if (value > 0 && value < 0.1) return "<0.1 %";
  if (value < 100 && value > 99.9) return ">99.9 %";
  return `${value.toFixed(value < 9.95 ? 1 : 0).replace(/\.0$/, "")} %`;
}

/** Formats a latency, such as `0.4 ms`, `154 ms` or `1.2 s`. */
export function latency(millis: number): string {
  if (millis >= 1_000) return `${short(millis / 1_000)} s`;
  return `${millis.toFixed(millis < 0.95 && millis > 0 ? 1 : 0)} ms`;
}

/** Formats a duration with a single unit, such as `8 s`, `12 min`, `29 h` or `3 d`. */
export function duration(millis: number): string {
  const seconds = Math.max(0, millis / 1_000);
  if (seconds < 10) return `${short(Math.round(seconds * 10) / 10)} s`;
  if (seconds < 100) return `${Math.round(seconds)} s`;
  if (seconds < 5_400) return `${Math.round(seconds / 60)} min`;
  if (seconds < 172_800) return `${Math.round(seconds / 3_600)} h`;
  return `${Math.round(seconds / 86_400)} d`;
}

const two = (value: number) => String(value).padStart(2, "0");

/** Formats the time of day, such as `14:32` or `14:32:07`. */
export function clock(millis: number, withSeconds = false): string {
  const date = new Date(millis);
  return `${two(date.getHours())}:${two(date.getMinutes())}${withSeconds ? `:${two(date.getSeconds())}` : ""}`;
}

/**
 * Formats a time in its shortest form: `14:32` for today, `12 Mar, 14:32` for this year, and `12 Mar 2024`
 * otherwise.
 */
export function moment(millis: number, now = Date.now()): string {
  const [date, today] = [new Date(millis), new Date(now)];
  if (date.toDateString() === today.toDateString()) return clock(millis);
  const day = `${date.getDate()} ${date.toLocaleString("en", { month: "short" })}`;
  return date.getFullYear() === today.getFullYear() ? `${day}, ${clock(millis)}` : `${day} ${date.getFullYear()}`;
}

/** Formats a count with a singular or plural noun, such as `1 node` or `3 nodes`. */
export function count(value: number, noun: string, plural = `${noun}s`): string {
  return `${value.toLocaleString("en")} ${value === 1 ? noun : plural}`;
}

/** Joins names for use in a sentence, such as `n1`, `n1 and n2` or `n1, n2 and 6 more`. */
export function names(list: readonly string[], max = 3): string {
  const shown = list.length > max ? [...list.slice(0, max - 1), `${list.length - max + 1} more`] : list;
  return shown.length < 2 ? (shown[0] ?? "") : `${shown.slice(0, -1).join(", ")} and ${shown.at(-1) ?? ""}`;
}

/**
 * Capitalizes a message from the agent if it starts with a common English word. Other messages may start with a
 * name, whose case must be preserved.
 */
export function sentence(text: string): string {
  return /^(the|these|there|this|its|any|all|no|nothing|an?|requests|earlier|cannot) /.test(text)
    ? text.charAt(0).toUpperCase() + text.slice(1)
    : text;
}

/**
 * Returns the display name for a token description. Replaces the description that older versions of `weft init`
 * gave the initial token.
 */
export const tokenTitle = (description: string) =>
  description === "Created by weft init" ? "Initial Management Token" : description;
