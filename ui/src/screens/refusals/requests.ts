/** Requests that proxies have recorded: what became of them, in words, and groups of those with the same cause. */
import type { IconKind } from "../../components/icon";
import { latency, sentence } from "../../core/format";
import type { RefusedRequest } from "../../data/observations";

/** `audited`: passed, but would be refused without audit mode. */
export type RequestKind = "refused" | "failed" | "audited" | "answered";

export const KINDS: Readonly<Record<RequestKind, { icon: IconKind }>> = {
  refused: { icon: "refused" },
  failed: { icon: "fails" },
  audited: { icon: "warning" },
  answered: { icon: "thread" },
};

const isNamed = (name: string) => name !== "" && name !== "hidden";
const isOfIntention = (request: RefusedRequest) => request.Reason.startsWith("intention.");

export function kindOf(request: RefusedRequest): RequestKind {
  if (request.Audited) return "audited";
  if (isOfIntention(request)) return "refused";
  return request.Reason !== "" || request.Status >= 500 ? "failed" : "answered";
}

/** An intention would let it pass. */
export function isAllowable(request: RefusedRequest): boolean {
  return isOfIntention(request) && isNamed(request.Source) && isNamed(request.Destination);
}

/** `GET /items/7`; connections without HTTP have neither method nor path. */
export const requestName = ({ Method, Path }: RefusedRequest) => `${Method} ${Path}`.trim() || "Connection";

/** What became of it: `Refused with status 403`. */
export function outcomeOf(request: RefusedRequest): string {
  const status = request.Status > 0 ? ` with status ${request.Status}` : "";
  return {
    refused: `Refused${status}`,
    failed: `Failed${status}`,
    audited: `Passed${status}. Without audit mode it would be refused`,
    answered: `Answered${status}`,
  }[kindOf(request)];
}

/** How long it took; empty: not known. */
export const tookText = ({ TookMicros }: RefusedRequest) => (TookMicros > 0 ? latency(Math.max(0.1, TookMicros / 1_000)) : "");

/** Why it was refused or failed, in the agent's words. Neither the rule nor the status tells that. */
export const causeOf = ({ Cause }: RefusedRequest) => (Cause ? sentence(Cause) : "The agent has reported no cause");

const PROGRESS: Readonly<Record<string, string>> = {
  connected: "a connection; the request was not sent",
  sent: "the sent request; no response began",
  first_byte: "the first byte of the response",
  last_byte: "the last byte of the response",
};

/** How far it got; empty: not as far as a connection. */
export const progressOf = ({ Progress = "" }: RefusedRequest) => PROGRESS[Progress] ?? Progress;

/** Requests of the same call with the same outcome. */
export interface RequestGroup {
  key: string;
  latest: RefusedRequest;
  count: number;
}

/** Refused ones first, then by number. `requests`: newest first. */
export function groupRequests(requests: readonly RefusedRequest[]): RequestGroup[] {
  const groups = new Map<string, RequestGroup>();
  for (const request of requests) {
    const key = groupKey(request);
    const group = groups.get(key) ?? { key, latest: request, count: 0 };
    // Requests between two recorded ones count, too.
    group.count += 1 + request.Skipped;
    groups.set(key, group);
  }
  const order = Object.keys(KINDS);
  const place = (group: RequestGroup) => order.indexOf(kindOf(group.latest));
  return [...groups.values()].sort((a, b) => place(a) - place(b) || b.count - a.count);
}

export const groupKey = (request: RefusedRequest) => `${request.Source} ${request.Destination} ${request.Reason} ${kindOf(request)} ${request.Status} ${request.Progress ?? ""}`;
