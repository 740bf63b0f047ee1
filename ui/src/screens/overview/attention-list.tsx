import { useEffect, useRef, useState } from "preact/hooks";

import { allowCall } from "../../components/allow-dialog";
import { Evidence } from "../../components/evidence";
import { Icon } from "../../components/icon";
import { explain, explainCall } from "../../components/why-panel";
import { names, sentence } from "../../core/format";
import { announcement } from "../../core/questions";
import { link } from "../../core/router";
import { isService } from "../../data/call-names";
import type { CallRow } from "../../data/calls";
import { reporters, subjectTitle, type GroupedFinding } from "../../data/findings";
import { subjectHref } from "../../data/use-findings";
import { Consequences } from "../diagnostics/consequences";
import { RemedyText } from "../diagnostics/remedy";

/** Maximum number of findings shown as cards. The remaining findings are shown in one line each. */
const CARDS_MAX = 6;
const CONSEQUENCES_MAX = 4;

/** Lists the findings that the agents report. `calls` determines which findings get an "Allow…" button. */
export function AttentionList({ findings, calls }: { findings: readonly GroupedFinding[]; calls: readonly CallRow[] }) {
  useAnnouncedProblems(findings);
  const { current, handlers } = useStillFindings(findings);
  if (current.length === 0) return null;
  return (
    <section class="attention" aria-label="Problems" {...handlers}>
      <ol>
        {current.map((finding, index) => (
          <AttentionEntry key={finding.key} finding={finding} calls={calls} isBrief={index >= CARDS_MAX} />
        ))}
      </ol>
    </section>
  );
}

function AttentionEntry({
  finding,
  calls,
  isBrief,
}: {
  finding: ShownFinding;
  calls: readonly CallRow[];
  isBrief: boolean;
}) {
  const { Detail, Hint, Subject, consequences, isGone } = finding;
  const call =
    Subject?.Kind === "call" && isService(Subject.Source) && isService(Subject.Name)
      ? { source: Subject.Source, destination: Subject.Name }
      : undefined;
  const nodes = reporters(finding);
  return (
    <li class={`${isGone ? "resolved" : ""} ${isBrief ? "brief" : ""}`}>
      <Icon kind={isGone ? "unknown" : finding.Status === "critical" ? "fails" : "warning"} />
      <div>
        <h2>
          <a href={subjectHref(finding) ?? link`diagnostics`}>{subjectTitle(finding)}</a>{" "}
          {nodes.length > 0 && <span class="soft">reported by {names(nodes)}</span>}
        </h2>
        <p class="detail">{isGone ? "No longer reported." : sentence(Detail)}</p>
        {Hint && !isGone && !isBrief && <RemedyText text={Hint} />}
        {!isBrief && <Evidence of={finding.Evidence} />}
        {!isBrief && (call !== undefined || Subject?.Kind === "service") && (
          <p class="buttons">
            {call &&
              calls.some(
                (row) => row.source === call.source && row.destination === call.destination && row.isAllowable,
              ) && (
                <button type="button" class="button" aria-disabled={isGone} onClick={() => !isGone && allowCall(call)}>
                  Allow…
                </button>
              )}
            <button
              type="button"
              class="plain"
              onClick={() => (call ? explainCall(call) : explain("health", Subject?.Name ?? ""))}
            >
              Why?
            </button>
          </p>
        )}
        <Consequences findings={consequences} max={isBrief ? 0 : CONSEQUENCES_MAX} />
      </div>
    </li>
  );
}

interface ShownFinding extends GroupedFinding {
  isGone?: boolean;
}

/**
 * Keeps the entries in place while the list is hovered or focused, so that buttons do not move under the pointer.
 * Resolved findings stay in the list during that time, and new findings are appended.
 */
function useStillFindings(findings: readonly GroupedFinding[]) {
  const [isHeld, setHeld] = useState(false);
  const shown = useRef<readonly ShownFinding[]>(findings);
  if (isHeld) {
    const kept = shown.current.map(
      (old): ShownFinding => findings.find(({ key }) => key === old.key) ?? { ...old, isGone: true },
    );
    shown.current = [...kept, ...findings.filter(({ key }) => !kept.some((old) => old.key === key))];
  } else {
    shown.current = findings;
  }
  const [hold, release] = [() => setHeld(true), () => setHeld(false)];
  return {
    current: shown.current,
    handlers: { onPointerEnter: hold, onPointerLeave: release, onFocusIn: hold, onFocusOut: release },
  };
}

/** Announces problems to screen readers if they appear after the page was opened. */
function useAnnouncedProblems(findings: readonly GroupedFinding[]): void {
  const known = useRef<Set<string> | undefined>(undefined);
  useEffect(() => {
    const fresh = findings.filter(({ key }) => known.current && !known.current.has(key));
    known.current = new Set(findings.map(({ key }) => key));
    if (fresh.length > 0) announcement.value = fresh.map(({ Detail }) => Detail).join(". ");
  }, [findings]);
}
