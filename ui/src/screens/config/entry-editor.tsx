import { useEffect, useState } from "preact/hooks";

import { Difference } from "../../components/code";
import { JsonEditor } from "../../components/json-editor";
import { jsonProblem } from "../../components/json-text";
import { ErrorMessage, LoadedData, MissingRightNote } from "../../components/loaded-data";
import { Section } from "../../components/page";
import { read } from "../../core/api";
import { url } from "../../core/paths";
import { notify } from "../../core/questions";
import { useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { link, useParameter, useUnsavedText } from "../../core/router";
import { settledText } from "../../data/settled-write";
import {
  addressProblem,
  entryText,
  exampleText,
  isPartOf,
  ownerWarnings,
  writeRight,
  type ConfigEntry,
} from "./config-entry";
import { usePlan } from "./config-plan";
import { DeleteDialog } from "./delete-dialog";
import { PlanView, ProblemList } from "./plan-view";
import { TwoVersions } from "./two-versions";
import { useDeparture } from "./use-departure";
import { useEntryWrite } from "./use-entry-write";

/** A stored version of an entry. `index` is 0 if the entry does not exist. */
interface EntryVersion {
  text: string;
  index: number;
}

interface EntryDraft {
  text: string;
  /** The stored version at the time editing began. */
  begun: EntryVersion;
  /** Whether the draft has been saved but the entry has not been reloaded yet. */
  isSaved?: boolean;
}

const MISSING: EntryVersion = { text: "", index: 0 };

/**
 * Edits or creates an entry as JSON. The user's draft is kept even if the entry changes or the agent becomes
 * unreachable.
 */
export function EntryEditor({ kind, name }: { kind: string; name: string }) {
  const path = url`/v1/config/${kind}/${name}`;
  const stored = useResource<ConfigEntry>(path, ["config"]);
  const [draft, setDraft] = useState<EntryDraft>();
  useEffect(() => setDraft((old) => (old?.isSaved ? undefined : old)), [stored.at]);
  const isMissing = stored.error?.kind === "not-found";
  const current = stored.data
    ? { text: entryText(stored.data), index: stored.data.ModifyIndex ?? 0 }
    : isMissing
      ? MISSING
      : undefined;
  const version = current ?? draft?.begun;
  if (!version) return <LoadedData of={stored}>{() => null}</LoadedData>;
  return (
    // Keep the editor open if the entry is deleted or the token loses read permission.
    <LoadedData of={{ ...stored, data: version, error: isMissing ? undefined : stored.error }}>
      {() => (
        <OpenEditor
          kind={kind}
          name={name}
          entry={stored.data}
          current={version}
          draft={draft}
          setDraft={setDraft}
          reload={stored.reload}
        />
      )}
    </LoadedData>
  );
}

interface OpenEditorProps {
  kind: string;
  name: string;
  entry: ConfigEntry | undefined;
  current: EntryVersion;
  draft: EntryDraft | undefined;
  setDraft: (draft: EntryDraft | undefined) => void;
  reload: () => void;
}

function OpenEditor({ kind, name, entry, current, draft, setDraft, reload }: OpenEditorProps) {
  const write = useEntryWrite();
  const leave = useDeparture();
  const [isDeleting, setDeleting] = useState(false);
  const [prefix] = useParameter("prefix");
  const text = draft?.text ?? (current.text || exampleText(kind, name, prefix));
  const begun = draft?.begun ?? current;
  const isChanged = draft !== undefined && !draft.isSaved && text !== begun.text && text !== current.text;
  const isOvertaken = isChanged && !write.isBusy && begun.index !== current.index;
  useUnsavedText(isChanged);

  const needed = writeRight({ kind, name });
  const missing = useMissingRight(needed.right, needed.name);
  const problem = addressProblem(text, kind, name);
  const isValid = problem === undefined && jsonProblem(text) === undefined;
  const planned = usePlan("PUT", isValid && !missing ? "/v1/config" : undefined, current.index, text);

  const finish = () => {
    setDraft({ text, begun, isSaved: true });
    reload();
  };
  const save = async () => {
    const { settled } = await write.save(text, begun.index);
    reload();
    if (!settled) return;
    finish();
    notify(`Saved. ${settledText(settled)}`);
  };
  /** Checks whether a write was applied after its response was lost. */
  const look = async () => {
    const found = await read<ConfigEntry>(url`/v1/config/${kind}/${name}`);
    if (!found.ok && found.error.kind !== "not-found") {
      notify(`${found.error.text} Your text is still here.`, true);
      return;
    }
    write.clear();
    const index = found.ok ? (found.data.ModifyIndex ?? 0) : 0;
    if (index === begun.index) {
      notify("It was not saved. Save it again.", true);
    } else if (found.ok && isPartOf(JSON.parse(text), found.data)) {
      notify("It was saved.");
      finish();
    } else {
      reload();
    }
  };
  const canSave =
    write.error?.kind !== "unknown-outcome" &&
    isValid &&
    planned.maySave &&
    !isOvertaken &&
    !write.isBusy &&
    (isChanged || current.index === 0);
  return (
    <div class="config-editor">
      <div>
        <JsonEditor
          label="Entry"
          text={text}
          rows={Math.min(34, Math.max(14, text.split("\n").length + 1))}
          isReadOnly={write.isBusy || missing !== undefined}
          onInput={(next) => setDraft(next === begun.text ? undefined : { text: next, begun })}
        />
        {problem && <p class="bad">{problem}</p>}
      </div>
      <Section title="What changes">
        <ProblemList problems={ownerWarnings(entry)} />
        {isOvertaken ? (
          <TwoVersions
            title={`The entry was ${current.index === 0 ? "deleted" : "changed"} while you were editing it`}
            stored={current.text}
            own={text}
            onKeep={() => setDraft({ text, begun: current })}
            onDiscard={() => setDraft(undefined)}
          />
        ) : (
          isValid &&
          !missing && (
            <PlanView planned={planned} subject={`${kind} ${name}`} isUnchanged={!isChanged && current.index > 0} />
          )
        )}
        {isChanged && !isOvertaken && begun.index > 0 && (
          <>
            <h3>The entry</h3>
            <Difference before={begun.text} after={text} />
          </>
        )}
        <div class="config-finish">
          {write.error && write.error.kind !== "conflict" && (
            <ErrorMessage error={write.error} onLook={() => void look()} />
          )}
          <p class="buttons">
            {missing ? (
              <MissingRightNote missing={missing} />
            ) : (
              <>
                <button type="button" class="button primary" disabled={!canSave} onClick={() => void save()}>
                  {write.isBusy ? "Waiting for the proxies…" : current.index === 0 ? "Create" : "Save"}
                </button>
                {isChanged && (
                  <button type="button" class="plain" disabled={write.isBusy} onClick={() => setDraft(undefined)}>
                    Undo
                  </button>
                )}
                {entry && (
                  <button type="button" class="button danger" disabled={write.isBusy} onClick={() => setDeleting(true)}>
                    Delete…
                  </button>
                )}
              </>
            )}
          </p>
        </div>
      </Section>
      {isDeleting && entry && (
        <DeleteDialog
          subject={`${kind} ${name}`}
          entry={entry}
          onClose={() => setDeleting(false)}
          onDeleted={() => {
            setDraft(undefined);
            leave(link`config`);
          }}
        />
      )}
    </div>
  );
}
