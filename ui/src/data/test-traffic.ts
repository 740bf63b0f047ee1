/** Traffic reports for unit tests. */
import type { TrafficCall, TrafficReport } from "./observations";

export const call = (more: Partial<TrafficCall>): TrafficCall => ({
  Source: "a",
  Destination: "b",
  Requests: 60,
  Failures: 0,
  Refusals: 0,
  PerSecond: 1,
  P50Millis: 1,
  P95Millis: 2,
  P99Millis: 3,
  Retries: 0,
  BytesPerSecond: 0,
  Reasons: {},
  SinceMillis: 0,
  Series: [],
  Subsets: [],
  ...more,
});

export const report = (...calls: TrafficCall[]): TrafficReport => ({
  FromMillis: 0,
  UntilMillis: 60_000,
  StepSeconds: 15,
  Steps: 4,
  Calls: calls,
});
