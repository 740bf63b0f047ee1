/** Types for the responses of `/v1/canaries` and `/v1/canary/status/NAME`, and status texts for canaries. */
import { count } from "../../core/format";

export interface CanaryFigures {
  Requests: number;
  Errors: number;
  P99Millis: number;
}

export interface CanaryCounts {
  New: CanaryFigures;
  Present: CanaryFigures;
}

export interface CanaryStatus {
  Service: string;
  Version: string;
  Baseline: string;
  /** `running`, `paused`, `completed`, `failed`, `aborted` or `stopped`. */
  State: string;
  /** Traffic share of the new version, in percent. `Steps` and `MaxErrors` are also percentages. */
  Share: number;
  /** Number of the current step, starting at 1. */
  Step: number;
  Steps: readonly number[];
  Every: string;
  MaxErrors: number;
  /** Limit for the p99 latency. If empty, the limit is relative to the baseline version. */
  MaxLatency: string;
  MinRequests: number;
  StartedAt: string;
  EndedAt: string;
  /** The reason why the canary ended. */
  Message: string;
  /** The steps that the new version has passed. */
  Checks: readonly (CanaryCounts & { Share: number })[];
  /** `WaitsFor` and `Current` are present only while the canary is active. */
  WaitsFor?: string;
  Current?: CanaryCounts;
}

export const isActive = ({ State }: CanaryStatus) => State === "running" || State === "paused";

/** Maps the state to a `StatusMark` status. An active canary is `unknown` because it has no result yet. */
export function canaryMark({ State }: CanaryStatus): string {
  return { completed: "passing", failed: "critical", aborted: "warning", stopped: "warning" }[State] ?? "unknown";
}

/** Describes the state of a canary in one sentence. */
export function canaryText(canary: CanaryStatus): string {
  const { State, Step, Steps, Share, Version, Message } = canary;
  const state = State.charAt(0).toUpperCase() + State.slice(1);
  if (isActive(canary)) return `${state}, step ${Step} of ${Steps.length}: ${Version} gets ${Share} % of the requests`;
  return Message ? `${state}: ${Message}` : state;
}

/** Describes what the leader is waiting for before the next step. Returns an empty string if it is not waiting. */
export function waitText({ WaitsFor = "", MinRequests, Version }: CanaryStatus): string {
  const texts: Record<string, string> = {
    time: "Waiting for this step to end.",
    requests: `Waiting for requests: ${Version} has to answer ${count(MinRequests, "request")} in each step.`,
    resume: "Waiting to be resumed.",
    reports: "Waiting for reports from the agents.",
  };
  return texts[WaitsFor] ?? "";
}
