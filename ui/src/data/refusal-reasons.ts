/** Distinguishes refusals caused by an explicit deny from refusals caused by a missing intention. */
import type { RefusedRequest, TrafficCall, TrafficReport } from "./observations";

export const DENY = "intention.deny";
const DEFAULT_DENY = "intention.default_deny";

/**
 * The reason that the caller's proxy reports for every refusal. Only the destination's proxy reports the exact
 * reason.
 */
const UNSPECIFIC = "intention.denied";

/** Returns whether a reason is an intention refusal. Audited requests do not count, because they are let through. */
export const isRefusal = (reason: string) => reason.startsWith("intention.") && reason !== "intention.audited";

const isDeny = (reason: string) => reason === DENY || reason === "intention.permission_deny";

/**
 * Returns whether a rule applies to all sources, such as `* => db`. Such a deny acts as a default policy rather
 * than a decision about one caller.
 */
const isWildcardRule = (rule: string) => /^(\S+\/)?\* /.test(rule);

/** Returns whether a request was refused, or would be without audit mode, because no intention names its caller. */
export function lacksIntention({ Reason, Rule, Audited }: RefusedRequest): boolean {
  return Reason === DEFAULT_DENY || (Audited && Rule === "") || ((Audited || Reason === DENY) && isWildcardRule(Rule));
}

export const isExplicitlyDenied = (request: RefusedRequest) => isDeny(request.Reason) && !lacksIntention(request);

/**
 * Marks the calls whose latest denial came from a wildcard rule. The rule is looked up in `denials`, which must be
 * sorted newest first, because traffic reports do not include it.
 */
export function withWildcardDenials(report: TrafficReport, denials: readonly RefusedRequest[]): TrafficReport {
  const marked = (call: TrafficCall) => {
    const latest =
      DENY in call.Reasons &&
      denials.find(
        ({ Source, Destination, Rule }) => Source === call.Source && Destination === call.Destination && Rule !== "",
      );
    return latest && lacksIntention(latest) ? { ...call, isDeniedByWildcard: true } : call;
  };
  return { ...report, Calls: report.Calls.map(marked) };
}

/** Returns whether all refusals of a call are caused by an explicit deny. */
export function isIntended({ Reasons, isDeniedByWildcard }: TrafficCall): boolean {
  const exact = Object.keys(Reasons).filter((reason) => isRefusal(reason) && reason !== UNSPECIFIC);
  return !isDeniedByWildcard && exact.length > 0 && exact.every(isDeny);
}

/**
 * Returns whether the call is refused for lack of an intention. The "Allow…" button must never overwrite an
 * explicit deny.
 */
export function isAllowable({ Reasons, isDeniedByWildcard = false }: TrafficCall): boolean {
  return isDeniedByWildcard || (DEFAULT_DENY in Reasons && !Object.keys(Reasons).some(isDeny));
}
