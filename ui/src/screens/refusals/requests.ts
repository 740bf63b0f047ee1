/** Classifies, describes and groups the requests that proxies have recorded. */
import type { IconKind } from "../../components/icon";
import { latency, sentence } from "../../core/format";
import { isService } from "../../data/call-names";
import type { RefusedRequest } from "../../data/observations";
import { isExplicitlyDenied, lacksIntention } from "../../data/refusal-reasons";

/**
 * Outcome of a request. `audited` means that it passed only because of audit mode. `denied` means that an explicit
 * deny intention refused it.
 */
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

/** Returns whether adding an intention would allow the request. */
export function isAllowable(request: RefusedRequest): boolean {
  return lacksIntention(request) && isService(request.Source) && isService(request.Destination);
}

/** Returns whether "Why?" can explain the request, which requires a request id or two named services. */
export const isExplainable = ({ RequestID, Source, Destination }: RefusedRequest) =>
  RequestID !== "" || (isService(Source) && isService(Destination));

/** Returns a label such as `GET /items/7`, or `Connection` for non-HTTP traffic. */
export const requestName = ({ Method, Path }: RefusedRequest) => `${Method} ${Path}`.trim() || "Connection";

/** Describes the outcome of a request, such as `Refused with status 403`. */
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

/** Formats the duration of a request. Returns an empty string if it is unknown. */
export const tookText = ({ TookMicros }: RefusedRequest) =>
  TookMicros > 0 ? latency(Math.max(0.1, TookMicros / 1_000)) : "";

/** Returns the cause that the agent reported. The cause cannot be inferred from the rule or the status. */
export const causeOf = ({ Cause }: RefusedRequest) => (Cause ? sentence(Cause) : "The agent has reported no cause");

const PROGRESS: Readonly<Record<string, string>> = {
  connected: "a connection; the request was not sent",
  sent: "the sent request; no response began",
  first_byte: "the first byte of the response",
  last_byte: "the last byte of the response",
};

/** Describes the last stage that the request reached. Returns an empty string if no connection was established. */
export const progressOf = ({ Progress = "" }: RefusedRequest) => PROGRESS[Progress] ?? Progress;

/** Requests of the same call with the same outcome. */
export interface RequestGroup {
  key: string;
  latest: RefusedRequest;
  count: number;
}

/** Groups requests, with refused groups first and then by descending count. `requests` must be sorted newest first. */
export function groupRequests(requests: readonly RefusedRequest[]): RequestGroup[] {
  const groups = new Map<string, RequestGroup>();
  for (const request of requests) {
    const key = groupKey(request);
    const group = groups.get(key) ?? { key, latest: request, count: 0 };
    // Include the requests that the proxy skipped between two recorded requests.
    group.count += 1 + request.Skipped;
    groups.set(key, group);
  }
  const order = Object.keys(KINDS);
  const place = (group: RequestGroup) => order.indexOf(kindOf(group.latest));
  return [...groups.values()].sort((a, b) => place(a) - place(b) || b.count - a.count);
}

export const groupKey = (request: RefusedRequest) =>
  `${request.Source} ${request.Destination} ${request.Reason} ${kindOf(request)} ${request.Status} ${request.Progress ?? ""}`;
