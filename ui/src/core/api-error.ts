/** Category of a failed request, which determines how the user can recover. */

export type ApiErrorKind =
  /** The token lacks a permission or does not exist. */
  | "denied"
  | "not-found"
  /** The record was modified concurrently. */
  | "conflict"
  /** The request is invalid. The error text has the details. */
  | "invalid"
  /** There is no leader or reachable server, or a rate limit was hit. A retry may succeed. */
  | "unavailable"
  /** The agent does not respond. */
  | "unreachable"
  /** The response to a write was lost, so the write may or may not have been applied. */
  | "unknown-outcome"
  | "failed";

/** A permission that the token lacks, such as `key:read` on `app/`. */
export interface MissingRight {
  /** Resource type and access level, such as `key:read`. */
  right: string;
  /** Name of the resource. Empty for permissions that take no name, such as `operator:read`. */
  name: string;
}

export interface ApiError {
  kind: ApiErrorKind;
  /** HTTP status, or 0 if there was no response. */
  status: number;
  /** Stable error ID that `weft explain` accepts, or empty if there is none. */
  reason: string;
  text: string;
  missing?: MissingRight;
}

const PERHAPS_DONE = new Set(["raft.outcome_unknown", "rpc.outcome_unknown", "txn.outcome"]);
const TRY_LATER = new Set([
  "raft.no_leader",
  "raft.read_timeout",
  "raft.stopped",
  "rpc.no_servers",
  "rpc.unreachable",
  "rpc.unanswered",
]);

/** Reasons with status 409 that do not come from a concurrent write, so reading the record again would not help. */
const NOT_A_RACE = new Set([
  "upgrade.not_ready",
  "kv.ttl.locked",
  "kv.ttl.missing",
  "config.history.duplicate",
  "config.too_many",
  "history.secret",
  "history.secondary",
  "namespace.exists",
  "namespace.in_use",
  "namespace.name_taken",
  "namespace.too_many",
]);

/** Builds the error for a response with status 400 or higher. */
export function classifyError(method: string, status: number, reason: string, text: string): ApiError {
  const message = text.trim().slice(0, 4_000) || `The agent answered with status ${status}.`;
  const missing = missingRight(message);
  return { kind: kindOf(method, status, reason), status, reason, text: message, ...(missing && { missing }) };
}

function kindOf(method: string, status: number, reason: string): ApiErrorKind {
  if (PERHAPS_DONE.has(reason)) return "unknown-outcome";
  // These statuses come from a reverse proxy, which may already have forwarded the request to the agent.
  if (reason === "" && status >= 502 && status <= 504) return method === "GET" ? "unreachable" : "unknown-outcome";
  if (status === 429 || TRY_LATER.has(reason)) return "unavailable";
  if (status === 401 || status === 403) return "denied";
  if (status === 404) return "not-found";
  if (status === 409 && !NOT_A_RACE.has(reason)) return "conflict";
  return status < 500 ? "invalid" : "failed";
}

/** Builds the error for a request that received no response. */
export function lostAnswer(method: string, isTimeout: boolean): ApiError {
  const text = isTimeout ? "The agent did not answer in time." : "The agent does not respond.";
  return { kind: method === "GET" ? "unreachable" : "unknown-outcome", status: 0, reason: "", text };
}

/** Parses the missing permission from an ACL error message. */
function missingRight(text: string): MissingRight | undefined {
  const found = /lacks permission '([\w-]+:\w+)'(?: on "((?:[^"\\]|\\.)*)")?/.exec(text);
  return found?.[1] ? { right: found[1], name: found[2] ?? "" } : undefined;
}

/**
 * Returns the advice that follows the first sentence of an ACL error, such as the rule that would allow the
 * request.
 */
export function adviceOf(error: ApiError): string {
  const start = error.text.indexOf(". ");
  return error.missing && start > 0 ? error.text.slice(start + 2) : "";
}
