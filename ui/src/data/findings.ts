/**
 * Groups the agents' diagnostic findings for display, and describes the gaps in a report.
 *
 * This module does not evaluate the health of the cluster.
 */
import type { ApiError } from "../core/api-error";
import { count, names } from "../core/format";
import { callTitle } from "./call-names";
import type { DiagnosticFinding, DiagnosticReport } from "./observations";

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

/** Returns the nodes that report a finding, excluding the node that is its subject. */
export const reporters = ({ nodes, Subject }: GroupedFinding) => nodes.filter((node) => node !== Subject?.Name);

/** Returns a short title for the subject of a finding. */
export function subjectTitle({ Subject, Group }: GroupedFinding): string {
  if (!Subject?.Kind) return Group;
  if (Subject.Kind === "call") return callTitle(Subject.Source, Subject.Name);
  return Subject.Kind === "entry" ? Subject.Name.replace("/", " ") : Subject.Name;
}

/** Returns whether a finding is about the given call or its destination service. */
export function concernsCall({ Subject }: GroupedFinding, source: string, destination: string): boolean {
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

export const ALL_IS_WELL = "All is well";

/** Returns the heading of the overview. It counts root causes, and is "All is well" only if the report is complete. */
export function verdictTitle(state: ReportState): string {
  const findings = groupFindings(state.data?.Findings ?? []).length;
  if (findings > 0) return findings === 1 ? "1 problem needs attention" : `${findings} problems need attention`;
  if (blindSpots(state).length > 0) return "Not everything could be checked";
  return state.data ? ALL_IS_WELL : "Overview";
}
