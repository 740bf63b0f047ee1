import { useState } from "preact/hooks";

import { FilterBar, useFilter } from "../../components/field";
import { LoadedData } from "../../components/loaded-data";
import { Page } from "../../components/page";
import { count } from "../../core/format";
import { withQuery } from "../../core/paths";
import { useResource } from "../../core/resource";
import { useParameter } from "../../core/router";
import { wordedChanges } from "../../data/changes";
import type { CatalogChange, ChangeReport } from "../../data/observations";
import type { ScreenDefinition } from "../screen";
import { OnlyButton } from "../refusals/only-button";
import { ChangeEntry } from "./change-entry";
import { changeKeys, entryOf } from "./records";
import { UndoDialog } from "./undo-dialog";
import "./changes.css";

const KINDS: Readonly<Record<string, string>> = {
  "config-entry": "configuration",
  service: "services",
  check: "checks",
  node: "nodes",
  leader: "leader",
  acl: "access control",
  ca: "certificates",
  restore: "restores",
};
/** The API's default and maximum number of changes per request. */
const FIRST = 100;
const ALL = 500;

function ChangesScreen() {
  const [kind, setKind] = useParameter("kind");
  const [name, setName] = useParameter("name");
  const [index] = useParameter("index");
  // Load the maximum if the URL selects a change, because it may be older than the first page.
  const [limit, setLimit] = useState(index ? ALL : FIRST);
  const path = withQuery(`/v1/internal/ui/changes?limit=${limit}`, { kind, name });
  const report = useResource<ChangeReport>(path, ["config", "services", "checks", "nodes", "leader", "acl"], {
    atMostEveryMillis: 2_000,
    keepsPrevious: true,
  });
  return (
    <Page title="Changes">
      <LoadedData of={report}>
        {({ Changes, KnownAfter }) => (
          <>
            <FilterBar label="Filter by name, text or author">
              {Object.entries(KINDS).map(([value, title]) => (
                <button
                  key={value}
                  type="button"
                  class="toggle"
                  aria-pressed={kind === value}
                  onClick={() => setKind(kind === value ? "" : value)}
                >
                  {title}
                </button>
              ))}
              {name && <OnlyButton value={name} onRemove={() => setName("")} />}
            </FilterBar>
            {Changes.length > 0 && <Timeline changes={wordedChanges(Changes)} />}
            {Changes.length === limit && limit < ALL ? (
              <button type="button" class="button" onClick={() => setLimit(ALL)}>
                Show older changes
              </button>
            ) : (
              <p class="soft">{endText(Changes.length, KnownAfter, kind !== "" || name !== "")}</p>
            )}
          </>
        )}
      </LoadedData>
    </Page>
  );
}

/** Returns the note below the last row, which states whether older changes exist. */
function endText(rows: number, knownAfter: number, isFiltered: boolean): string {
  if (rows >= ALL) return `These are the latest ${ALL}. Choose a kind to see older ones.`;
  const none = isFiltered ? "No matching changes" : "No changes";
  if (knownAfter > 0)
    return `${rows === 0 ? `${none} since then. ` : ""}Changes up to index ${knownAfter} are no longer stored.`;
  return rows === 0 ? `${none} yet.` : "There are no older changes.";
}

/** Shows changes grouped by day, newest first. New changes are held back while the list is hovered or focused. */
function Timeline({ changes: latest }: { changes: readonly CatalogChange[] }) {
  const [index, setIndex] = useParameter("index");
  const [undone, setUndone] = useState<CatalogChange>();
  const [held, setHeld] = useState<readonly CatalogChange[]>();
  const changes = held ?? latest;
  const waiting = held ? latest.findIndex((change) => change.Index <= (held[0]?.Index ?? 0)) : 0;
  const keys = changeKeys(changes);
  const filtered = useFilter(
    changes.map((change, place) => ({ change, key: keys[place] ?? "" })),
    ({ change }) => `${change.Summary} ${change.Name} ${change.Node} ${change.Who} ${change.AccessorID}`,
  );
  const dayOf = ({ change }: { change: CatalogChange }) =>
    new Date(change.AtMillis).toLocaleDateString("en-GB", { weekday: "long", day: "numeric", month: "long" });
  const days = [...new Set(filtered.map(dayOf))];
  const hold = () => setHeld((old) => old ?? latest);
  const release = (event: PointerEvent | FocusEvent) => {
    const list = event.currentTarget as HTMLElement;
    const focused = event instanceof FocusEvent ? event.relatedTarget : document.activeElement;
    if (!list.contains(focused as Element | null) && (event.type === "pointerleave" || !list.matches(":hover")))
      setHeld(undefined);
  };
  const entry = undone && entryOf(undone);
  return (
    <>
      {index !== "" && !keys.includes(index) && (
        <p class="banner quiet">The change with index {index} is not among these.</p>
      )}
      <div class="timeline" onPointerEnter={hold} onFocusIn={hold} onPointerLeave={release} onFocusOut={release}>
        {waiting > 0 && (
          <button type="button" class="plain newer" onClick={() => setHeld(latest)}>
            Show {count(waiting, "newer change")}
          </button>
        )}
        {days.map((day) => (
          <section key={day} aria-label={day}>
            <h2>{day}</h2>
            <ol>
              {filtered
                .filter((row) => dayOf(row) === day)
                .map(({ change, key }) => (
                  <ChangeEntry
                    key={key}
                    change={change}
                    isOpen={key === index}
                    onToggle={() => setIndex(key === index ? "" : key)}
                    onUndo={() => setUndone(change)}
                  />
                ))}
            </ol>
          </section>
        ))}
      </div>
      {filtered.length === 0 && <p class="soft">None of the latest {changes.length} matches the filter.</p>}
      {undone && entry && <UndoDialog change={undone} entry={entry} onClose={() => setUndone(undefined)} />}
    </>
  );
}

export const changeScreens: ScreenDefinition[] = [{ path: "changes", component: ChangesScreen }];
