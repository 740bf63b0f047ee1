import { BlindSpots } from "../../components/blind-spots";
import { Evidence } from "../../components/evidence";
import { FilterBar, useFilter } from "../../components/field";
import { EmptyMessage, ErrorMessage, Loading } from "../../components/loaded-data";
import { Page, Section } from "../../components/page";
import { StatusMark } from "../../components/status";
import { count, names, sentence } from "../../core/format";
import { link } from "../../core/router";
import { blindSpots, subjectTitle, type GroupedFinding } from "../../data/findings";
import { subjectHref, useFindings } from "../../data/use-findings";
import type { ScreenDefinition } from "../screen";
import { Consequences } from "./consequences";
import { RemedyText } from "./remedy";
import { ServersScreen } from "./servers";
import "./diagnostics.css";

function DiagnosticsScreen() {
  const { report, findings } = useFindings();
  const failures = findings.filter(({ Status }) => Status === "critical").length;
  const content = () => {
    if (!report.data) return report.error ? <ErrorMessage error={report.error} onRetry={report.reload} /> : <Loading />;
    const title = blindSpots(report).length > 0 ? "No problem in what could be checked" : "All checks pass";
    return (
      <>
        <BlindSpots of={report} />
        {findings.length > 0 ? (
          <FilteredFindings findings={findings} />
        ) : (
          <EmptyMessage
            title={title}
            text="Agents repeat their checks while this page is open. This lists what they check:"
            command="weft check -v"
          />
        )}
      </>
    );
  };
  return (
    <Page
      title="Diagnostics"
      facts={[
        failures > 0 && count(failures, "failure"),
        findings.length > failures && count(findings.length - failures, "warning"),
        <a key="servers" href={link`overview/server-status`}>
          Server status
        </a>,
      ]}
    >
      {content()}
    </Page>
  );
}

/**
 * Returns the searchable text of a finding. It includes the consequences, so a filter that matches a consequence
 * also shows the cause.
 */
const searchText = ({ ID, Group, Detail, nodes, consequences }: GroupedFinding): string =>
  [ID, Group, Detail, ...nodes, ...consequences.map(searchText)].join(" ");

function FilteredFindings({ findings }: { findings: readonly GroupedFinding[] }) {
  const shown = useFilter(findings, searchText, ({ Status }) => Status);
  const number = (status: string) => findings.filter(({ Status }) => Status === status).length;
  return (
    <>
      <FilterBar
        label="Filter by node, check or text"
        statuses={{ critical: number("critical"), warning: number("warning") }}
      />
      <FindingList findings={shown} />
      {shown.length === 0 && <p class="soft">No finding matches the filter.</p>}
    </>
  );
}

function FindingList({ findings }: { findings: readonly GroupedFinding[] }) {
  if (findings.length === 0) return null;
  return (
    <Section title="Problems, most important first">
      <ul class="diagnostic-problems">
        {findings.map((finding) => {
          const href = subjectHref(finding);
          return (
            <li key={finding.key}>
              <h3>
                <StatusMark status={finding.Status}>{sentence(finding.Detail)}</StatusMark>
              </h3>
              {finding.Hint && <RemedyText text={finding.Hint} />}
              <p class="soft">
                {href && (
                  <>
                    <a href={href}>{subjectTitle(finding)}</a>.{" "}
                  </>
                )}
                {finding.nodes.length > 0 && `Reported by ${names(finding.nodes, 6)}. `}
                {finding.Group}: <code>{finding.ID}</code>
              </p>
              <Evidence of={finding.Evidence} isOpen />
              <Consequences findings={finding.consequences} />
            </li>
          );
        })}
      </ul>
    </Section>
  );
}

export const diagnosticScreens: ScreenDefinition[] = [
  { path: "diagnostics", component: DiagnosticsScreen },
  { path: "overview/server-status", component: ServersScreen },
];
