import { useState } from "preact/hooks";

import { count, names, sentence } from "../../core/format";
import { reporters, type GroupedFinding } from "../../data/findings";
import { subjectHref } from "../../data/use-findings";

/**
 * Lists the findings that result from a root cause. Their remedies are omitted because fixing the cause resolves
 * them. Findings beyond `max` are hidden until the user expands the list.
 */
export function Consequences({ findings, max = Infinity }: { findings: readonly GroupedFinding[]; max?: number }) {
  const [isOpen, setOpen] = useState(false);
  if (findings.length === 0) return null;
  return (
    <div class="consequences">
      <b>{count(findings.length, "consequence")}</b>
      <ul aria-label="Consequences">
        {(isOpen ? findings : findings.slice(0, max)).map((finding) => (
          <li key={finding.key}>
            <a class="detail" href={subjectHref(finding)}>
              {sentence(finding.Detail)}
            </a>
            {reporters(finding).length > 0 && ` (reported by ${names(reporters(finding))})`}
          </li>
        ))}
      </ul>
      {findings.length > max && (
        <button type="button" class="plain" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
          {isOpen ? "Show fewer" : "Show all consequences"}
        </button>
      )}
    </div>
  );
}
