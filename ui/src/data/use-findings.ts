import { useEffect, useMemo } from "preact/hooks";

import { useResource, type Resource } from "../core/resource";
import { link } from "../core/router";
import { groupFindings, type GroupedFinding } from "./findings";
import type { DiagnosticReport } from "./observations";
import { inRange } from "./use-time-range";

const PENDING_MILLIS = 1_000;

/** Loads the diagnostics of all agents. `findings` lists the root causes, each with its consequences. */
export function useFindings(): { report: Resource<DiagnosticReport>; findings: GroupedFinding[] } {
  const report = useResource<DiagnosticReport>("/v1/internal/ui/diagnostics", ["diagnostics", "leader"], {
    atMostEveryMillis: 3_000,
  });
  const { data, reload } = report;
  useEffect(() => {
    if (!data?.Nodes?.Pending?.length) return;
    const timer = setTimeout(reload, PENDING_MILLIS);
    return () => clearTimeout(timer);
  }, [data]);
  return { report, findings: useMemo(() => groupFindings(data?.Findings ?? []), [data]) };
}

/** Returns the URL of the page for the subject of a finding. */
export function subjectHref({ Subject }: GroupedFinding): string | undefined {
  const { Kind = "", Name = "", Source = "" } = Subject ?? {};
  if (Kind === "call") return inRange(link`traffic?source=${Source}&destination=${Name}`);
  if (Kind === "service") return inRange(link`services/${Name}`);
  if (Kind === "node") return link`nodes/${Name}`;
  const [kind = "", ...name] = Name.split("/");
  return Kind === "entry" ? link`config/${kind}/${name.join("/")}` : undefined;
}
