/** Tells refusals that an intention asks for from those that lack an intention. */
import type { RefusedRequest, TrafficCall, TrafficReport } from "./observations";

export const DENY = "intention.deny";
const DEFAULT_DENY = "intention.default_deny";

/** The caller's proxy reports this for any refusal. Only the called proxy has the exact reason. */
const UNSPECIFIC = "intention.denied";

/** Audited requests would be refused, but pass. */
export const isRefusal = (reason: string) => reason.startsWith("intention.") && reason !== "intention.audited";

const isDeny = (reason: string) => reason === DENY || reason === "intention.permission_deny";

/** A deny for all sources, such as `* => db`, is a default policy: it says nothing about one caller. */
const isWildcardRule = (rule: string) => /^(\S+\/)?\* /.test(rule);

/** Whether a request was refused, or would be without audit mode, because no intention names its caller. */
export function lacksIntention({ Reason, Rule, Audited }: RefusedRequest): boolean {
  return Reason === DEFAULT_DENY || (Audited && Rule === "") || ((Audited || Reason === DENY) && isWildcardRule(Rule));
}

export const isExplicitlyDenied = (request: RefusedRequest) => isDeny(request.Reason) && !lacksIntention(request);

/** Marks the calls whose latest denial came from a wildcard. Only recorded requests name their rule. `denials`: newest first. */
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

/** Whether all refusals of a call come from an explicit deny. */
export function isIntended({ Reasons, isDeniedByWildcard }: TrafficCall): boolean {
  const exact = Object.keys(Reasons).filter((reason) => isRefusal(reason) && reason !== UNSPECIFIC);
  return !isDeniedByWildcard && exact.length > 0 && exact.every(isDeny);
}

/** Whether the call lacks an intention. "Allow…" must never overwrite an explicit deny. */
export function isAllowable({ Reasons, isDeniedByWildcard = false }: TrafficCall): boolean {
  return isDeniedByWildcard || (DEFAULT_DENY in Reasons && !Object.keys(Reasons).some(isDeny));
}
