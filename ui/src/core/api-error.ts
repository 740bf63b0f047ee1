/** Errors of requests, classified by what can be done about them. */

export type ApiErrorKind =
  /** The token lacks a permission, or there is no such token. */
  | "denied"
  | "not-found"
  /** The record was changed in the meantime. */
  | "conflict"
  /** The request itself is wrong; the text says how. */
  | "invalid"
  /** No leader, no server, or too many requests: a later try may succeed. */
  | "unavailable"
  /** The agent does not respond. */
  | "unreachable"
  /** A write whose answer was lost: it is perhaps done. */
  | "unknown-outcome"
  | "failed";

/** A permission, such as `key:read` on `app/`. */
export interface MissingRight {
  /** Such as `key:read`. */
  right: string;
  /** Empty: the right has no name, such as `operator:read`. */
  name: string;
}

export interface ApiError {
  kind: ApiErrorKind;
  /** 0: there was no answer. */
  status: number;
  /** Stable id, as `weft explain` knows it; empty: none. */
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

/** The error behind an answer with a status from 400. */
export function classifyError(method: string, status: number, reason: string, text: string): ApiError {
  const message = text.trim().slice(0, 4_000) || `The agent answered with status ${status}.`;
  const missing = missingRight(message);
  return { kind: kindOf(method, status, reason), status, reason, text: message, ...(missing && { missing }) };
}

function kindOf(method: string, status: number, reason: string): ApiErrorKind {
  if (PERHAPS_DONE.has(reason)) return "unknown-outcome";
  // A gateway between browser and agent may have forwarded the request.
  if (reason === "" && status >= 502 && status <= 504) return method === "GET" ? "unreachable" : "unknown-outcome";
  if (status === 429 || TRY_LATER.has(reason)) return "unavailable";
  if (status === 401 || status === 403) return "denied";
  if (status === 404) return "not-found";
  if (status === 409) return "conflict";
  return status < 500 ? "invalid" : "failed";
}

/** The error of a request without an answer. */
export function lostAnswer(method: string, isTimeout: boolean): ApiError {
  const text = isTimeout ? "The agent did not answer in time." : "The agent does not respond.";
  return { kind: method === "GET" ? "unreachable" : "unknown-outcome", status: 0, reason: "", text };
}

/** Reads the missing permission from the text of a refusal. */
function missingRight(text: string): MissingRight | undefined {
  const found = /lacks permission '([\w-]+:\w+)'(?: on "((?:[^"\\]|\\.)*)")?/.exec(text);
  return found?.[1] ? { right: found[1], name: found[2] ?? "" } : undefined;
}

/** Advice of the agent after the first sentence of a refusal, such as the rule that would allow the request. */
export function adviceOf(error: ApiError): string {
  const start = error.text.indexOf(". ");
  return error.missing && start > 0 ? error.text.slice(start + 2) : "";
}
