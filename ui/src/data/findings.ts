/**
 * The agents' findings, as all screens show them.
 *
 * Nothing here judges the cluster: it groups what the agents report, and says what their report does not cover.
 */
import type { ApiError } from "../core/api-error";
import { count, names } from "../core/format";
import type { DiagnosticFinding, DiagnosticReport } from "./observations";

/** A finding, with all nodes that report it in the same words. */
export interface GroupedFinding extends Omit<DiagnosticFinding, "Node"> {
  /** Stable while the problem lasts, also if figures in its text change. */
  key: string;
  /** Empty: it concerns the whole cluster or mesh. */
  nodes: string[];
}

/** Failures first; else in the order of the report. */
export function groupFindings(findings: readonly DiagnosticFinding[]): GroupedFinding[] {
  const groups = new Map<string, GroupedFinding>();
  const keys = new Map<string, number>();
  for (const { Node, ...finding } of findings) {
    const { Kind = "", Name = "", Source = "" } = finding.Subject ?? {};
    const subject = [finding.ID, Kind, Name, Source].join(" ");
    const text = [subject, finding.Status, finding.Detail, finding.Hint].join(" ");
    let group = groups.get(text);
    if (!group) {
      keys.set(subject, (keys.get(subject) ?? 0) + 1);
      groups.set(text, (group = { ...finding, key: `${subject} ${keys.get(subject) ?? 0}`, nodes: [] }));
    }
    if (Node !== "") group.nodes.push(Node);
  }
  return [...groups.values()].sort((a, b) => Number(b.Status === "critical") - Number(a.Status === "critical"));
}

/** What a finding is about, in a few words. */
export function subjectTitle({ Subject, Group, nodes }: GroupedFinding): string {
  if (!Subject?.Kind) return nodes.length > 0 ? `${Group} on ${names(nodes)}` : Group;
  if (Subject.Kind === "call") return `${Subject.Source} → ${Subject.Name}`;
  return Subject.Kind === "entry" ? Subject.Name.replace("/", " ") : Subject.Name;
}

/** Whether a finding is about this call, or about the service that it goes to. */
export function concernsCall({ Subject }: GroupedFinding, source: string, destination: string): boolean {
  return Subject?.Name === destination && (Subject.Kind === "service" || (Subject.Kind === "call" && Subject.Source === source));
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
    staleSince > 0 && "No server leads, so the findings may be out of date.",
    servers.length > 0 && `No answer from ${names(servers)}.`,
    missing.length > 0 && `No report from ${names(missing)}.`,
    unnamed > 0 && `No report from ${count(unnamed, missing.length > 0 ? "more node" : "node")}.`,
    pending.length > 0 && `The first checks still run on ${names(pending)}.`,
    data.Complete !== true && "Your token may not read all findings.",
  ].filter((spot) => spot !== false);
}

/** The heading of the overview. It claims no more than the agents have reported. */
export function verdictTitle(state: ReportState): string {
  const findings = groupFindings(state.data?.Findings ?? []).length;
  if (findings > 0) return findings === 1 ? "1 thing needs a look" : `${findings} things need a look`;
  if (blindSpots(state).length > 0) return "Not everything could be checked";
  return state.data ? "All is well" : "Overview";
}
