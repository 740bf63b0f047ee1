/**
 * Groups the agents' diagnostic findings for display, and describes the gaps in a report.
 *
 * This module does not evaluate the health of the cluster.
 */
import type { ApiError } from "../core/api-error";
import { count, names } from "../core/format";
import { callTitle, isService } from "./call-names";
import { totalRow } from "./calls";
import type { DiagnosticFinding, DiagnosticReport, TrafficAnomaly, TrafficCall, TrafficReport } from "./observations";

/** A finding merged across all nodes that report identical text. */
export interface GroupedFinding extends Omit<DiagnosticFinding, "Node" | "CausedBy"> {
  /** Identifier that stays stable while the problem lasts, even if numbers in its text change. */
  key: string;
  /** The reporting nodes. Empty if the finding concerns the whole cluster or mesh. */
  nodes: string[];
  /** The findings that this finding causes. */
  consequences: GroupedFinding[];
}

/** Groups findings under their root causes. Returns the causes, most important first. */
export function groupFindings(findings: readonly DiagnosticFinding[]): GroupedFinding[] {
  const causes: GroupedFinding[] = [];
  const groups = new Map<string, GroupedFinding>();
  const keys = new Map<string, number>();
  const rootByPosition: GroupedFinding[] = [];
  for (const { Node, CausedBy, ...finding } of findings) {
    // A cause always precedes its consequences. If the index is invalid, list the finding at the top level
    // instead of dropping it.
    const cause = rootByPosition[CausedBy ?? -1];
    const { Kind = "", Name = "", Source = "" } = finding.Subject ?? {};
    const subject = [finding.ID, Kind, Name, Source].join(" ");
    const text = [cause?.key, subject, finding.Status, finding.Detail, finding.Hint].join(" ");
    let group = groups.get(text);
    if (!group) {
      keys.set(subject, (keys.get(subject) ?? 0) + 1);
      groups.set(
        text,
        (group = { ...finding, key: `${subject} ${keys.get(subject) ?? 0}`, nodes: [], consequences: [] }),
      );
      (cause?.consequences ?? causes).push(group);
    }
    if (Node !== "") group.nodes.push(Node);
    rootByPosition.push(cause ?? group);
  }
  const isSortedByServer = findings.some(({ CausedBy }) => CausedBy !== undefined);
  return isSortedByServer
    ? causes
    : causes.sort((a, b) => Number(b.Status === "critical") - Number(a.Status === "critical"));
}

/** Groups the anomalies of a past time in the same way as current findings. */
export function anomalyFindings(anomalies: readonly TrafficAnomaly[]): GroupedFinding[] {
  return groupFindings(
    anomalies.map(({ Source, Destination, Outage, ...anomaly }) => ({
      ...anomaly,
      Node: "",
      // A remedy for a past state, such as putting an instance into maintenance, could do harm now.
      Hint: "",
      Group: "Calls",
      Status: Outage ? "critical" : "warning",
      Subject: { Kind: Source === "" ? "service" : "call", Name: Destination, Source },
    })),
  );
}

/** Returns the nodes that report a finding, excluding the node that is its subject. */
export const reporters = ({ nodes, Subject }: GroupedFinding) => nodes.filter((node) => node !== Subject?.Name);

/** Returns a short title for the subject of a finding. */
export function subjectTitle({ Subject, Group }: GroupedFinding): string {
  if (!Subject?.Kind) return Group;
  if (Subject.Kind === "call") return callTitle(Subject.Source, Subject.Name);
  return Subject.Kind === "entry" ? Subject.Name.replace("/", " ") : Subject.Name;
}

/** Returns whether a finding is about the given call or its destination service. */
export function concernsCall(
  { Subject }: Pick<DiagnosticFinding, "Subject">,
  source: string,
  destination: string,
): boolean {
  return (
    Subject?.Name === destination &&
    (Subject.Kind === "service" || (Subject.Kind === "call" && Subject.Source === source))
  );
}

/** The most recent report and the outcome of the last attempt to read it. */
export interface ReportState {
  data: DiagnosticReport | undefined;
  error: ApiError | undefined;
  staleSince: number;
}

/**
 * Returns one sentence for each gap in the report. An empty list of findings means that the cluster is healthy only
 * if there are no gaps.
 */
export function blindSpots({ data, error, staleSince }: ReportState): string[] {
  if (error) return [`The findings cannot be read now: ${error.text.replace(/\.$/, "")}.`];
  if (!data) return [];
  const { Expected = 0, Reported = 0 } = data.Nodes ?? {};
  const [missing, pending] = [data.Nodes?.Missing ?? [], data.Nodes?.Pending ?? []];
  const servers = (data.Unreachable ?? []).map(({ Server }) => Server);
  // Count the missing nodes whose names the token may not read.
  const unnamed = Expected - Reported - missing.length;
  return [
    staleSince > 0 && "The cluster has no leader, so the findings may be out of date.",
    servers.length > 0 && `No answer from ${names(servers)}.`,
    missing.length > 0 && `No report from ${names(missing)}.`,
    unnamed > 0 && `No report from ${count(unnamed, missing.length > 0 ? "more node" : "node")}.`,
    pending.length > 0 && `The first checks are still running on ${names(pending)}.`,
    data.Complete !== true && "Your token may not read all findings.",
  ].filter((spot) => spot !== false);
}

/** Share of failed requests from which a call is expected to have a finding. */
const EXPLAINED_SHARE = 0.05;
/** Number of failures below which a call is not expected to have a finding. */
const EXPLAINED_FAILURES_MIN = 5;

/** Failing calls that no finding mentions. */
export interface UnexplainedCalls {
  titles: string[];
  /** Whether the checks may not have seen the failures yet. */
  arePending: boolean;
}

/**
 * Compares the findings with the traffic of the last minute. Checks run less often than traffic is reported, so
 * the findings lag behind at the start of an outage and must not be presented as complete.
 */
export function unexplainedCalls(
  data: DiagnosticReport | undefined,
  traffic: TrafficReport | undefined,
): UnexplainedCalls {
  // Findings that the token may not read have no subject, so it is unknown which calls they explain.
  const isExplained = ({ Source, Destination }: TrafficCall) =>
    data?.Complete === false ||
    data?.Findings.some(
      (finding) => concernsCall(finding, Source, Destination) || finding.Evidence?.Affected.includes(Destination),
    );
  const calls = (traffic?.Calls ?? []).filter(
    (call) =>
      isService(call.Destination) &&
      call.Failures >= EXPLAINED_FAILURES_MIN &&
      totalRow(call).failed >= EXPLAINED_SHARE &&
      !isExplained(call),
  );
  const isRecent = calls.some(({ SinceMillis }) => SinceMillis > (traffic?.FromMillis ?? 0));
  return {
    titles: calls.map(({ Source, Destination }) => callTitle(Source, Destination)),
    arePending: calls.length > 0 && (isRecent || !data || Boolean(data.Nodes?.Pending?.length)),
  };
}

export const ALL_IS_WELL = "All is well";

/** Returns the heading of the overview. It counts root causes, and is "All is well" only if the report is complete. */
export function verdictTitle(state: ReportState, unexplained?: UnexplainedCalls): string {
  const findings = groupFindings(state.data?.Findings ?? []).length;
  const isRunning = !state.error && (unexplained?.arePending === true || Boolean(state.data?.Nodes?.Pending?.length));
  if (findings > 0 && isRunning) return `${count(findings, "problem")} so far, checks are still running`;
  if (findings > 0) return findings === 1 ? "1 problem needs attention" : `${findings} problems need attention`;
  if (isRunning) return "Checks are still running";
  if (blindSpots(state).length > 0) return "Not everything could be checked";
  if (unexplained?.titles.length) return "Some calls fail without a finding";
  return state.data ? ALL_IS_WELL : "Overview";
}
