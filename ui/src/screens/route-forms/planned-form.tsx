import type { ComponentChildren } from "preact";
import { useRef, useState } from "preact/hooks";

import { Difference } from "../../components/code";
import { ErrorMessage } from "../../components/loaded-data";
import { notify } from "../../core/questions";
import { useWrite } from "../../core/use-write";
import { settledText, type SettledWrite } from "../../data/settled-write";
import { entryText, ownerWarnings, type ConfigEntry } from "../config/config-entry";
import { usePlan } from "../config/config-plan";
import { PlanView, ProblemList } from "../config/plan-view";
import type { InstanceRow } from "../service/health";
import type { EditResult, FieldEdits, ServiceRouting } from "./route-edits";

export interface RouteFormProps {
  routing: ServiceRouting;
  rows: readonly InstanceRow[];
  edits: FieldEdits;
  setEdits: (edits: FieldEdits) => void;
  reload: () => void;
  onClose: () => void;
}

interface PlannedFormProps extends RouteFormProps {
  result: EditResult;
  /** Warnings about the values in the form. Entries that are not strings are skipped. */
  warnings: readonly (string | false | undefined)[];
  children: ComponentChildren;
}

const storedEntry = ({ router, splitter, resolver, defaults }: ServiceRouting, kind: string) =>
  [router, splitter, resolver, defaults].find((entry) => entry?.Kind === kind);
const storedText = (routing: ServiceRouting, kind: string) => {
  const entry = storedEntry(routing, kind);
  return entry ? entryText(entry) : "";
};

/** Shows the fields of a form and the plan for its entries. Writes the entries in one transaction with check-and-set. */
export function PlannedForm(props: PlannedFormProps) {
  const write = useWrite<SettledWrite<unknown>>();
  // The form's own write changes the entries before the proxies have applied it. Keep the preview until then.
  const shown = useRef(props);
  if (!write.isBusy) shown.current = props;
  const { routing, result, warnings, edits, reload, onClose } = shown.current;
  const isEdited = Object.keys(edits).length > 0;
  /** The stored state that the user has seen. */
  const seen = useRef(routing);
  const [, setAccepted] = useState<ServiceRouting>();
  if (!isEdited) seen.current = routing;

  const entries: readonly ConfigEntry[] = typeof result === "string" ? [] : result;
  const overtaken = entries.filter(({ Kind }) => storedText(seen.current, Kind) !== storedText(routing, Kind));
  const operations = entries.map((entry) => ({
    Verb: "set",
    Entry: JSON.parse(entryText(entry)) as unknown,
    Index: entry.ModifyIndex ?? 0,
  }));
  // The dry run omits the indexes, because it would fail on a concurrent change that the page is about to show.
  const body = JSON.stringify(operations.map(({ Verb, Entry }) => ({ Verb, Entry })));
  const planned = usePlan("PUT", entries.length > 0 ? "/v1/txn/config" : undefined, 0, body);
  const maySave = planned.maySave && overtaken.length === 0 && !write.isBusy;

  const save = async () => {
    const saved = await write.run("PUT", "/v1/txn/config?wait-for-proxies=10s", { body: operations });
    reload();
    if (!saved.ok) return;
    notify(`Saved. ${settledText(saved.data)}`);
    onClose();
  };
  const accept = () => {
    seen.current = routing;
    setAccepted(routing);
    write.clear();
  };
  const look = () => {
    reload();
    write.clear();
  };
  return (
    <form
      class="route-form"
      onSubmit={(event) => {
        event.preventDefault();
        if (maySave) void save();
      }}
    >
      <fieldset disabled={write.isBusy}>{shown.current.children}</fieldset>
      <h3>What changes</h3>
      <ProblemList
        problems={[...warnings.filter((text) => typeof text === "string"), ...entries.flatMap(ownerWarnings)]}
      />
      {typeof result === "string" ? (
        <p class="bad" role="status">
          {result}
        </p>
      ) : entries.length === 0 ? (
        <p class="soft">{isEdited ? "Nothing. These values are already stored." : "Nothing yet."}</p>
      ) : overtaken.length > 0 ? (
        <div role="alert" class="config-plan">
          {overtaken.map(({ Kind }) => (
            <div key={Kind}>
              <p>The {Kind} was changed while you were editing. Nothing is overwritten.</p>
              <Difference before={storedText(seen.current, Kind)} after={storedText(routing, Kind)} />
            </div>
          ))}
          <button type="button" class="button" onClick={accept}>
            Apply my values to the new version
          </button>
        </div>
      ) : (
        <>
          <PlanView
            planned={planned}
            subject={`${entries[0]?.Kind ?? ""} ${routing.name}`}
            emptyText="Requests keep their destinations."
          />
          {entries.map((entry) => (
            <section key={entry.Kind} aria-label={entry.Kind}>
              <h3>
                {entry.Kind} {!entry.ModifyIndex && <span class="soft">is created</span>}
              </h3>
              <Difference before={storedText(routing, entry.Kind)} after={entryText(entry)} />
            </section>
          ))}
        </>
      )}
      <div class="route-form-finish">
        {write.error && overtaken.length === 0 && <ErrorMessage error={write.error} onLook={look} />}
        <p class="buttons">
          <button type="submit" class="button primary" disabled={!maySave}>
            {write.isBusy ? "Waiting for the proxies…" : "Save"}
          </button>
          <button type="button" class="button" onClick={onClose}>
            Cancel
          </button>
        </p>
      </div>
    </form>
  );
}
