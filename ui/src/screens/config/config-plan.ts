/** Dry runs of config writes, which report the effects of a write without applying it. */
import { useEffect, useState } from "preact/hooks";

import type { ApiError } from "../../core/api-error";
import { planWrite } from "../../core/dry-run";

export interface RouteShare {
  Percent: number;
  Service: string;
  Subset: string;
  /** Instances in the form `node/id`. */
  Instances: readonly string[];
  Failover: readonly string[];
}

export interface ChainRoute {
  /** Description of the matched requests, such as `all requests`. */
  Matches: string;
  /** Request timeout, or 0 for no timeout. */
  TimeoutMillis: number;
  Shares: readonly RouteShare[];
}

/** The decision for a call. `permissions` means that each request is evaluated individually. */
export type CallDecision = "allow" | "deny" | "permissions";

/** Response of a write with the `dry-run` parameter. */
export interface ConfigPlan {
  Warnings: readonly string[];
  Routes: readonly {
    Service: string;
    Callers: readonly string[];
    Before: readonly ChainRoute[];
    After: readonly ChainRoute[];
  }[];
  /** Calls whose decision would change. `RequestsPerMinute` is the average over the last 15 minutes. */
  Decisions: readonly {
    Source: string;
    Destination: string;
    Before: CallDecision;
    After: CallDecision;
    RequestsPerMinute: number;
  }[];
}

export interface PlannedChange {
  plan?: ConfigPlan;
  /** The error that the dry run returned. */
  error?: ApiError;
  /** Whether the result belongs to an earlier version of the text. */
  isOutdated: boolean;
  /** Whether saving is allowed. True if the dry run of the current text succeeded or the agent is unavailable. */
  maySave: boolean;
}

/** Debounce delay after the last edit. */
const QUIET_MILLIS = 400;
const RETRY_MILLIS = 5_000;
/** Maximum request size. No dry run is sent for longer texts. */
const BODY_CHARS_MAX = 512 * 1024;

interface PlanAnswer extends Pick<PlannedChange, "plan" | "error"> {
  request: string;
}

/**
 * Performs a dry run of the given request. Changes to `body` are debounced, and only one request runs at a time.
 * Nothing is sent without a `path`. `index` is the modify index of the stored entry, and a new value triggers a new
 * dry run.
 */
export function usePlan(
  method: "PUT" | "DELETE",
  path: string | undefined,
  index: number,
  body?: string,
): PlannedChange {
  const [answer, setAnswer] = useState<PlanAnswer>();
  const [isBusy, setBusy] = useState(false);
  const request = `${path ?? ""} ${index} ${body ?? ""}`;
  const isAnswered = answer?.request === request;
  const isLost = answer?.error?.kind === "unreachable" || answer?.error?.kind === "unavailable";
  useEffect(() => {
    if (path === undefined || isBusy || (isAnswered && !isLost) || request.length > BODY_CHARS_MAX) return;
    const run = async () => {
      setBusy(true);
      const result = await planWrite<ConfigPlan>(method, path, { body, timeoutMillis: 20_000 });
      // A dry run writes nothing, so a lost response only means that the agent is unreachable.
      if (!result.ok && result.error.kind === "unknown-outcome") result.error.kind = "unreachable";
      setAnswer({ request, ...(result.ok ? { plan: result.data } : { error: result.error }) });
      setBusy(false);
    };
    const timer = setTimeout(() => void run(), isAnswered ? RETRY_MILLIS : answer ? QUIET_MILLIS : 0);
    return () => clearTimeout(timer);
  }, [request, isBusy, answer]);
  if (path === undefined || !answer) return { isOutdated: true, maySave: false };
  return { ...answer, isOutdated: !isAnswered, maySave: isAnswered && (!answer.error || isLost) };
}
