/** Requests that proxies have recorded: what became of them, in words, and groups of those with the same cause. */
import type { IconKind } from "../../components/icon";
import { latency, sentence } from "../../core/format";
import { isService } from "../../data/call-names";
import type { RefusedRequest } from "../../data/observations";
import { isExplicitlyDenied, lacksIntention } from "../../data/refusal-reasons";

/** `audited`: passed, but would be refused without audit mode. `denied`: refused by an explicit deny. */
export type RequestKind = "refused" | "failed" | "audited" | "denied" | "answered";

export const KINDS: Readonly<Record<RequestKind, { icon: IconKind }>> = {
  refused: { icon: "refused" },
  failed: { icon: "fails" },
  audited: { icon: "warning" },
  denied: { icon: "denied" },
  answered: { icon: "healthy" },
};

const isOfIntention = (request: RefusedRequest) => request.Reason.startsWith("intention.");

export function kindOf(request: RefusedRequest): RequestKind {
  if (request.Audited) return "audited";
  if (isOfIntention(request)) return isExplicitlyDenied(request) ? "denied" : "refused";
  return request.Reason !== "" || request.Status >= 500 ? "failed" : "answered";
}

export const isTrouble = (request: RefusedRequest) => !["answered", "denied"].includes(kindOf(request));

/** A new intention would let it pass. */
export function isAllowable(request: RefusedRequest): boolean {
  return lacksIntention(request) && isService(request.Source) && isService(request.Destination);
}

/** "Why?" needs the id of the request, or two services. */
export const isExplainable = ({ RequestID, Source, Destination }: RefusedRequest) =>
  RequestID !== "" || (isService(Source) && isService(Destination));

/** `GET /items/7`; connections without HTTP have neither method nor path. */
export const requestName = ({ Method, Path }: RefusedRequest) => `${Method} ${Path}`.trim() || "Connection";

/** What became of it: `Refused with status 403`. */
export function outcomeOf(request: RefusedRequest): string {
  const status = request.Status > 0 ? ` with status ${request.Status}` : "";
  return {
    refused: `Refused${status}`,
    denied: `Denied by an intention${status}, as configured`,
    failed: `Failed${status}`,
    audited: `Passed${status}. Without audit mode it would be refused`,
    answered: `Answered${status}`,
  }[kindOf(request)];
}

/** How long it took; empty: not known. */
export const tookText = ({ TookMicros }: RefusedRequest) =>
  TookMicros > 0 ? latency(Math.max(0.1, TookMicros / 1_000)) : "";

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

export const groupKey = (request: RefusedRequest) =>
  `${request.Source} ${request.Destination} ${request.Reason} ${kindOf(request)} ${request.Status} ${request.Progress ?? ""}`;
