/**
 * The agents' findings, as all screens show them.
 *
 * Nothing here judges the cluster: it groups what the agents report, and says what their report does not cover.
 */
import type { ApiError } from "../core/api-error";
import { count, names } from "../core/format";
import { callTitle } from "./call-names";
import type { DiagnosticFinding, DiagnosticReport } from "./observations";

/** A finding, with all nodes that report it in the same words. */
export interface GroupedFinding extends Omit<DiagnosticFinding, "Node" | "CausedBy"> {
  /** Stable while the problem lasts, also if figures in its text change. */
  key: string;
  /** Empty: it concerns the whole cluster or mesh. */
  nodes: string[];
  /** The findings whose root cause this one is. */
  consequences: GroupedFinding[];
}

/** The causes, each with its consequences, the most important one first. */
export function groupFindings(findings: readonly DiagnosticFinding[]): GroupedFinding[] {
  const causes: GroupedFinding[] = [];
  const groups = new Map<string, GroupedFinding>();
  const keys = new Map<string, number>();
  const rootByPosition: GroupedFinding[] = [];
  for (const { Node, CausedBy, ...finding } of findings) {
    // A cause precedes its consequences. With any other position, the finding stands alone and is not lost.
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

/** The nodes that report a finding, without the one that it is about. */
export const reporters = ({ nodes, Subject }: GroupedFinding) => nodes.filter((node) => node !== Subject?.Name);

/** What a finding is about, in a few words. */
export function subjectTitle({ Subject, Group }: GroupedFinding): string {
  if (!Subject?.Kind) return Group;
  if (Subject.Kind === "call") return callTitle(Subject.Source, Subject.Name);
  return Subject.Kind === "entry" ? Subject.Name.replace("/", " ") : Subject.Name;
}

/** Whether a finding is about this call, or about the service that it goes to. */
export function concernsCall({ Subject }: GroupedFinding, source: string, destination: string): boolean {
  return (
    Subject?.Name === destination &&
    (Subject.Kind === "service" || (Subject.Kind === "call" && Subject.Source === source))
  );
}

/** The last report, and how the last attempt to read it went. */
export interface ReportState {
  data: DiagnosticReport | undefined;
  error: ApiError | undefined;
  staleSince: number;
}

/** What the report does not cover, as sentences. Only without any of them does the lack of findings mean something. */
export function blindSpots({ data, error, staleSince }: ReportState): string[] {
  if (error) return [`The findings cannot be read now: ${error.text.replace(/\.$/, "")}.`];
  if (!data) return [];
  const { Expected = 0, Reported = 0 } = data.Nodes ?? {};
  const [missing, pending] = [data.Nodes?.Missing ?? [], data.Nodes?.Pending ?? []];
  const servers = (data.Unreachable ?? []).map(({ Server }) => Server);
  // The token may not read the names of all nodes.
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

/** The heading of the overview. It counts causes, and claims no more than the agents have reported. */
export function verdictTitle(state: ReportState): string {
  const findings = groupFindings(state.data?.Findings ?? []).length;
  if (findings > 0) return findings === 1 ? "1 problem needs attention" : `${findings} problems need attention`;
  if (blindSpots(state).length > 0) return "Not everything could be checked";
  return state.data ? ALL_IS_WELL : "Overview";
}
