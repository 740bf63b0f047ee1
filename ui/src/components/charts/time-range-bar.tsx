import type { ComponentChildren } from "preact";

import { moment } from "../../core/format";
import { setParameter } from "../../core/router";
import { DEFAULT_RANGE, MINUTE_MILLIS, movedUntil } from "../../data/time-range";
import type { ObservedTraffic } from "../../data/use-traffic";
import { ErrorMessage } from "../loaded-data";

const PRESETS = ["1m", "5m", "15m", "1h", "6h", "24h"];

/** Formats a time as the value of a `datetime-local` field, which has no time zone. */
const localValue = (millis: number) =>
  new Date(millis - new Date(millis).getTimezoneOffset() * MINUTE_MILLIS).toISOString().slice(0, 16);

function showUntil(millis: number | undefined): void {
  setParameter("at", "");
  setParameter("until", String(millis ?? ""));
}

/**
 * Selects the time range of a screen, and says what is unknown about that range. Render it outside `LoadedData`, so
 * that the user can leave a range that the servers reject.
 */
export function TimeRangeBar({ traffic, children }: { traffic: ObservedTraffic; children?: ComponentChildren }) {
  const { range, figures, history, window } = traffic;
  const { name, until, at } = range;
  const retained = history.data?.RetainedSinceMillis ?? 0;
  const choose = (preset: string) => {
    setParameter("at", "");
    setParameter("range", preset === DEFAULT_RANGE ? "" : preset);
  };
  const notes = [
    window.covered?.includes(false) && "Shaded times have no data.",
    retained > window.fromMillis && `The history begins at ${moment(retained)}.`,
    traffic.markedSinceMillis > window.fromMillis &&
      `Changes before ${moment(traffic.markedSinceMillis)} are not marked.`,
  ].filter(Boolean);
  return (
    <>
      <div class="time-range" aria-busy={figures.isLoading || history.isLoading}>
        <span role="group" aria-label="Time range">
          {(PRESETS.includes(name) ? PRESETS : [...PRESETS, name]).map((preset) => (
            <button
              key={preset}
              type="button"
              class="toggle"
              aria-pressed={preset === name}
              onClick={() => choose(preset)}
            >
              {preset}
            </button>
          ))}
        </span>
        <span>
          <button
            type="button"
            class="toggle"
            aria-label="Earlier"
            title="Earlier"
            onClick={() => showUntil(movedUntil(range, -1, Date.now()))}
          >
            ←
          </button>
          <input
            // The field is uncontrolled, because a refresh of the data must not replace a partly typed time.
            ref={(field) => {
              if (field && field !== document.activeElement) field.value = localValue(until ?? Date.now());
            }}
            type="datetime-local"
            class="toggle"
            aria-label="End of the range"
            onChange={({ currentTarget: { value } }) => {
              const millis = new Date(value).getTime();
              if (millis > 0) showUntil(millis < Date.now() ? millis : undefined);
            }}
          />
          <button
            type="button"
            class="toggle"
            aria-label="Later"
            title="Later"
            aria-disabled={until === undefined}
            onClick={() => until !== undefined && showUntil(movedUntil(range, 1, Date.now()))}
          >
            →
          </button>
        </span>
        {children}
        {(until ?? at) !== undefined && (
          <button type="button" class="plain" onClick={() => showUntil(undefined)}>
            Back to now
          </button>
        )}
        {notes.length > 0 && <span class="soft">{notes.join(" ")}</span>}
      </div>
      {history.error && !figures.error && <ErrorMessage error={history.error} onRetry={history.reload} />}
    </>
  );
}
