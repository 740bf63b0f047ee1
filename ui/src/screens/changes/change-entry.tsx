import { useLayoutEffect, useRef } from "preact/hooks";

import { Difference, prettyJson } from "../../components/code";
import { clock, sentence } from "../../core/format";
import { link } from "../../core/router";
import { isOfCanary } from "../../data/changes";
import { authorOf } from "../../data/history";
import type { CatalogChange } from "../../data/observations";
import { entryOf, entryTitle, ownFields } from "./records";

interface ChangeEntryProps {
  change: CatalogChange;
  isOpen: boolean;
  onToggle: () => void;
  onUndo: () => void;
}

/** Shows the time, summary and author of a change. When expanded, it also shows a diff of the record. */
export function ChangeEntry({ change, isOpen, onToggle, onUndo }: ChangeEntryProps) {
  const item = useRef<HTMLLIElement>(null);
  useLayoutEffect(() => {
    // Scroll to an entry that was opened through the URL, because it may be far down the list.
    if (isOpen) item.current?.scrollIntoView({ block: "nearest" });
  }, []);
  return (
    <li ref={item} class={`change ${isCritical(change) ? "critical" : (KNOTS[change.Kind] ?? "")}`}>
      <button type="button" aria-expanded={isOpen} onClick={onToggle}>
        <time dateTime={new Date(change.AtMillis).toISOString()}>{clock(change.AtMillis, true)}</time>
        <span class="knot" />
        <span class="what">{sentence(change.Summary)}</span>
        <span class="soft">{authorOf(change)}</span>
      </button>
      {isOpen && <ChangeDetails change={change} onUndo={onUndo} />}
    </li>
  );
}

/** CSS classes for timeline markers that highlight manual changes and leader changes. */
const KNOTS: Readonly<Record<string, string>> = {
  "config-entry": "made",
  acl: "made",
  ca: "made",
  restore: "made",
  leader: "made leads",
};

/**
 * Returns whether an existing check became critical. New checks are excluded because they are critical until their
 * first result.
 */
const isCritical = ({ Kind, Before, After }: CatalogChange) =>
  Kind === "check" && Before !== null && (After as { Status?: string } | null)?.Status === "critical";

function ChangeDetails({ change, onUndo }: { change: CatalogChange; onUndo: () => void }) {
  const [before, after] = [prettyJson(ownFields(change.Before)), prettyJson(ownFields(change.After))];
  // Canary entries hold internal state that only the servers write, so they have no diff and cannot be restored.
  const isEditable = !isOfCanary(change);
  return (
    <div class="change-details">
      {isEditable && before + after !== "" && <Difference before={before} after={after} />}
      {change.Kind === "restore" && (
        <p>A restore replaces the state of the cluster, so it concerns every service. It cannot be undone.</p>
      )}
      <p class="buttons">
        {isEditable && entryOf(change) && (
          <button type="button" class="button" onClick={onUndo}>
            Undo…
          </button>
        )}
        <ChangedRecord change={change} />
        {change.AccessorID && <a href={link`acls/tokens/${change.AccessorID}`}>{authorOf(change)}</a>}
        <span class="soft">index {change.Index}</span>
      </p>
    </div>
  );
}

/** Links to the changed record. */
function ChangedRecord({ change: { Kind, Name, Node, ...change } }: { change: CatalogChange }) {
  const entry = entryOf({ Kind, Name, Node, ...change });
  if (entry?.kind === "canary") return <a href={link`services/${entry.name}/canary`}>Canary of {entry.name}</a>;
  if (entry) return <a href={link`config/${entry.kind}/${entry.name}`}>{entryTitle(entry)}</a>;
  if (Kind === "node" || (Kind === "check" && Name === Node)) return <a href={link`nodes/${Name}`}>{Name}</a>;
  if (Kind === "service" || Kind === "check") return <a href={link`services/${Name}`}>{Name}</a>;
  return Kind === "ca" ? <a href={link`certificates`}>Certificates</a> : null;
}
