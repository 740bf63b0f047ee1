import assert from "node:assert/strict";
import test from "node:test";

import { bytes, count, duration, latency, moment, names, percent, rate, short } from "./format";

function check<T>(format: (value: T) => string, cases: readonly [T, string][]): void {
  for (const [value, expected] of cases) assert.equal(format(value), expected);
}

test("numbers are formatted compactly with their unit", () => {
  check(short, [
    [0, "0"],
    [4.64, "4.6"],
    [9.96, "10"],
    [46.4, "46"],
    [950, "950"],
    [999.7, "1 k"],
    [1_234, "1.2 k"],
    [3_400_000, "3.4 M"],
  ]);
  check(rate, [
    [0, "0"],
    [0.01, "<0.1"],
    [0.5, "0.5"],
    [12_000, "12 k"],
  ]);
  check(bytes, [
    [812, "812 B"],
    [1_200, "1.2 kB"],
  ]);
  check(latency, [
    [0, "0 ms"],
    [0.42, "0.4 ms"],
    [153.6, "154 ms"],
    [1_234, "1.2 s"],
  ]);
});

test("percentages near 0 and 100 are not rounded to 0 or 100", () => {
  check(percent, [
    [0, "0 %"],
    [0.0001, "<0.1 %"],
    [0.052, "5.2 %"],
    [0.2, "20 %"],
    [0.9999, ">99.9 %"],
    [1, "100 %"],
  ]);
});

test("durations are formatted with a single unit", () => {
  check(duration, [
    [400, "0.4 s"],
    [8_000, "8 s"],
    [59_000, "59 s"],
    [720_000, "12 min"],
    [104_400_000, "29 h"],
    [259_200_000, "3 d"],
    [-5, "0 s"],
  ]);
});

test("times omit the date if it is today and the year if it is this year", () => {
  const now = new Date(2026, 2, 12, 14, 32).getTime();
  assert.equal(moment(now, now), "14:32");
  assert.equal(moment(new Date(2026, 1, 3, 9, 5).getTime(), now), "3 Feb, 09:05");
  assert.equal(moment(new Date(2024, 1, 3).getTime(), now), "3 Feb 2024");
});

test("name lists and counts are formatted as English phrases", () => {
  assert.deepEqual(
    [[], ["a"], ["a", "b"], ["a", "b", "c", "d"]].map((list) => names(list)),
    ["", "a", "a and b", "a, b and 2 more"],
  );
  assert.deepEqual(
    [1, 3_000].map((value) => count(value, "node")),
    ["1 node", "3,000 nodes"],
  );
});
