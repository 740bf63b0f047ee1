/** Dry runs: what a write would change, without writing. */
import { useEffect, useState } from "preact/hooks";

import type { ApiError } from "../../core/api-error";
import { planWrite } from "../../core/dry-run";

export interface RouteShare {
  Percent: number;
  Service: string;
  Subset: string;
  /** Each as `node/id`. */
  Instances: readonly string[];
  Failover: readonly string[];
}

export interface ChainRoute {
  /** Such as `all requests`. */
  Matches: string;
  /** 0: none. */
  TimeoutMillis: number;
  Shares: readonly RouteShare[];
}

/** `permissions`: each request is decided by itself. */
export type CallDecision = "allow" | "deny" | "permissions";

/** Answer of a write with `dry-run`. */
export interface ConfigPlan {
  Warnings: readonly string[];
  Routes: readonly {
    Service: string;
    Callers: readonly string[];
    Before: readonly ChainRoute[];
    After: readonly ChainRoute[];
  }[];
  /** `RequestsPerMinute`: in the last 15 minutes. */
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
  /** Why the agent would refuse the write. */
  error?: ApiError;
  /** The answer is about an earlier text. */
  isOutdated: boolean;
  /** The user has seen the effect, or the agent cannot show it now. */
  maySave: boolean;
}

/** Pause after the last change of the text. */
const QUIET_MILLIS = 400;
const RETRY_MILLIS = 5_000;
/** Longer texts are refused. */
const BODY_CHARS_MAX = 512 * 1024;

interface PlanAnswer extends Pick<PlannedChange, "plan" | "error"> {
  request: string;
}

/**
 * What `method path body` would change. A change of the body is sent after a pause, and one request runs at a time. Without a
 * path, nothing is sent. `index`: of the stored entry; another one needs a new plan.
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
      // Nothing was to be written, so a lost answer leaves nothing open.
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
