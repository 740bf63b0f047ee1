import { useEffect, useState } from "preact/hooks";

import { duration, moment } from "../core/format";

/** Shows a time in its shortest form, with the full time as a tooltip. */
export function Time({ at }: { at: number }) {
  const date = new Date(at);
  return (
    <time dateTime={date.toISOString()} title={date.toLocaleString("en-GB", { dateStyle: "full", timeStyle: "long" })}>
      {moment(at)}
    </time>
  );
}

/** Returns the current time, and re-renders the component every `everyMillis`. */
export function useNow(everyMillis = 10_000): number {
  const [now, setNow] = useState(Date.now());
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), everyMillis);
    return () => clearInterval(timer);
  }, [everyMillis]);
  return now;
}

/** Shows a relative time, such as `12 min ago`. */
export function Ago({ at }: { at: number }) {
  return <span title={new Date(at).toLocaleString("en-GB")}>{duration(useNow() - at)} ago</span>;
}
