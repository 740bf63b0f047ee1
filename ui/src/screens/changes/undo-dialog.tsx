import { useEffect, useState } from "preact/hooks";

import { Difference } from "../../components/code";
import { Dialog } from "../../components/dialog";
import { ErrorMessage, LoadedData, Loading, MissingRightNote } from "../../components/loaded-data";
import { read, write, type ApiResult } from "../../core/api";
import { count, moment } from "../../core/format";
import { url } from "../../core/paths";
import { notify } from "../../core/questions";
import { useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { withKeys } from "../../core/service-name";
import { useWrite } from "../../core/use-write";
import type { CatalogChange } from "../../data/observations";
import { settledText, type SettledWrite } from "../../data/settled-write";
import { entryText, writeRight, type ConfigEntry, type EntryName } from "../config/config-entry";
import { PlanPreview, useDryRun } from "./plan-result";
import { entryTitle } from "./records";
import { EntryRestore } from "./restore-dialog";

/** An operation of `PUT /v1/txn/config`. It fails unless the stored entry has the modify index `Index`. */
interface EntryOperation {
  Verb: "set" | "delete";
  Entry: ConfigEntry;
  Index?: number;
}

interface UndoDialogProps {
  change: CatalogChange;
  entry: EntryName;
  onClose: () => void;
}

/** Maximum number of entries whose diff is shown. The plan covers all entries. */
const DIFFERENCES_MAX = 20;

/**
 * Reverts a change, including all entries that were written in the same transaction. If the servers cannot do that,
 * it offers to restore the one entry from the change log.
 */
export function UndoDialog({ change, entry, onClose }: UndoDialogProps) {
  const [answer, setAnswer] = useState<ApiResult<EntryOperation[]>>();
  useEffect(() => {
    // The index identifies the change in all namespaces, so do not send the selected one.
    if (!answer) void read<EntryOperation[]>(url`/v1/config/?undo=${change.Index}&ns=default`).then(setAnswer);
  }, [answer]);
  const lookAgain = () => setAnswer(undefined);
  const content = () => {
    if (!answer) return <Loading />;
    // Older servers ignore `undo` and list all entries.
    if (answer.ok && answer.data[0]?.Verb)
      return <UndoForm operations={answer.data} entry={entry} onLook={lookAgain} onClose={onClose} />;
    const reason = answer.ok ? "" : answer.error.reason;
    if (!answer.ok && !["history.changed_since", "history.change.unknown"].includes(reason))
      return <ErrorMessage error={answer.error} onRetry={lookAgain} />;
    return (
      <>
        <p class="banner">
          {reason === "history.changed_since"
            ? "This change cannot be undone on its own, because later changes followed it."
            : "The servers have no history of this change."}{" "}
          You can restore {entryTitle(entry)} as it was before {moment(change.AtMillis)}, which also discards its later
          changes.
        </p>
        <EntryRestore
          entry={entry}
          wanted={() => withKeys(change.Before as ConfigEntry | null) ?? undefined}
          onClose={onClose}
        />
      </>
    );
  };
  return (
    <Dialog title={`Undo the change of ${entryTitle(entry)}`} isPanel onClose={onClose}>
      {content()}
    </Dialog>
  );
}

interface UndoFormProps {
  operations: readonly EntryOperation[];
  entry: EntryName;
  onLook: () => void;
  onClose: () => void;
}

function UndoForm({ operations: body, entry, onLook, onClose }: UndoFormProps) {
  const plan = useDryRun((signal) => write("PUT", "/v1/txn/config?dry-run", { body, signal }));
  const save = useWrite<SettledWrite<unknown>>();
  const needed = writeRight(entry);
  const missing = useMissingRight(needed.right, needed.name);
  const undo = async () => {
    const result = await save.run("PUT", "/v1/txn/config?wait-for-proxies=10s", { body });
    if (!result.ok) return;
    notify(`The change is undone. ${settledText(result.data)}`);
    onClose();
  };
  return (
    <div class="restore-form">
      {body.length > 1 && <p>The change wrote {body.length} entries together. This reverts all of them.</p>}
      {body.slice(0, DIFFERENCES_MAX).map((operation, place) => (
        <OperationDifference key={place} operation={operation} />
      ))}
      {body.length > DIFFERENCES_MAX && (
        <p class="soft">and {count(body.length - DIFFERENCES_MAX, "more entry", "more entries")}</p>
      )}
      <PlanPreview plan={plan} />
      {save.error && <ErrorMessage error={save.error} onLook={onLook} />}
      <p class="buttons">
        {missing ? (
          <MissingRightNote missing={missing} />
        ) : (
          <button type="button" class="button primary" disabled={save.isBusy || !plan?.ok} onClick={() => void undo()}>
            {save.isBusy ? "Waiting for the proxies…" : "Undo"}
          </button>
        )}
        <button type="button" class="button" onClick={onClose}>
          Cancel
        </button>
      </p>
    </div>
  );
}

/** Compares the stored entry with the result of an operation. */
function OperationDifference({ operation }: { operation: EntryOperation }) {
  const wanted = withKeys(operation.Entry);
  const isDeleted = operation.Verb === "delete";
  const stored = useResource<ConfigEntry>(url`/v1/config/${wanted.Kind}/${wanted.Name}`);
  return (
    <>
      <h3>
        {isDeleted ? "Delete" : "Restore"} {entryTitle({ kind: wanted.Kind, name: wanted.Name })}
      </h3>
      <LoadedData of={stored.error?.kind === "not-found" ? { ...stored, data: null, error: undefined } : stored}>
        {(record) => <Difference before={record ? entryText(record) : ""} after={isDeleted ? "" : entryText(wanted)} />}
      </LoadedData>
    </>
  );
}
