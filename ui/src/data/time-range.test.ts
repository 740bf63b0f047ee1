import assert from "node:assert/strict";
import test from "node:test";

import { figuresSpan, MINUTE_MILLIS, movedUntil, parseRange, refreshMillis, spanWords } from "./time-range";

const HOUR = 60 * MINUTE_MILLIS;
const NOW = 100 * HOUR;
const range = (query: string) => parseRange(new URLSearchParams(query), NOW);

test("range is read from the URL", () => {
  assert.deepEqual(range("range=6h&until=5000&at=4000"), {
    name: "6h",
    millis: 6 * HOUR,
    axisMillis: 6 * HOUR,
    until: 5_000,
    at: 4_000,
  });
  assert.deepEqual([range("").millis, range("").axisMillis], [MINUTE_MILLIS, 15 * MINUTE_MILLIS]);
});

test("malformed values and an end in the future fall back to the defaults", () => {
  for (const query of ["range=soon", "range=0m", "until=-1", "until=x", `until=${NOW + 1}`, "at=1e99"])
    assert.deepEqual(range(query), range(""), query);
});

test("selected moment narrows the figures to one step, but at least to a minute", () => {
  assert.deepEqual(figuresSpan(range("range=6h"), 300_000), { millis: 6 * HOUR, until: undefined });
  assert.deepEqual(figuresSpan(range("range=6h&at=7"), 300_000), { millis: 300_000, until: 7 });
  assert.deepEqual(figuresSpan(range("at=7"), 15_000), { millis: MINUTE_MILLIS, until: 7 });
});

test("range moves by half of its length, and follows the current time when it reaches the present", () => {
  assert.equal(movedUntil(range("range=6h"), -1, NOW), NOW - 3 * HOUR);
  assert.equal(movedUntil(range(`range=6h&until=${NOW - 4 * HOUR}`), 1, NOW), NOW - HOUR);
  assert.equal(movedUntil(range(`range=6h&until=${NOW - 3 * HOUR}`), 1, NOW), undefined);
});

test("long ranges refresh slowly", () => {
  assert.deepEqual([MINUTE_MILLIS, HOUR / 4, HOUR, 24 * HOUR].map(refreshMillis), [0, 15_000, 30_000, 120_000]);
});

test("span is described without the step that the server adds", () => {
  assert.deepEqual(
    [1, 15, 61, 75, 365, 1_455].map((minutes) => spanWords(minutes * MINUTE_MILLIS)),
    ["minute", "15 minutes", "hour", "75 minutes", "6 hours", "24 hours"],
  );
});
