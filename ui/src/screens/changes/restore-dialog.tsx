import type { ComponentChildren } from "preact";

import { Difference } from "../../components/code";
import { Dialog } from "../../components/dialog";
import { ErrorMessage, LoadedData, MissingRightNote } from "../../components/loaded-data";
import { planWrite } from "../../core/dry-run";
import { sentence } from "../../core/format";
import { url } from "../../core/paths";
import { notify } from "../../core/questions";
import { useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { useWrite, type PendingWrite } from "../../core/use-write";
import { settledText, type SettledWrite } from "../../data/settled-write";
import { entryText, writeRight, type ConfigEntry, type EntryName } from "../config/config-entry";
import { PlanPreview, useDryRun } from "./plan-result";
import { entryTitle } from "./records";

interface RestoreProps {
  entry: EntryName;
  /** Name of what is restored, if that is only a part of the entry. */
  subject?: string | undefined;
  /** Returns the entry to write in place of the stored one, or `undefined` to delete the entry. */
  wanted: (stored: ConfigEntry | undefined) => ConfigEntry | undefined;
  onClose: () => void;
}

/** Restores an earlier version of a config entry. The children say which version that is. */
export function RestoreDialog({ children, ...props }: RestoreProps & { children: ComponentChildren }) {
  return (
    <Dialog title={`Restore ${props.subject ?? entryTitle(props.entry)}`} isPanel onClose={props.onClose}>
      <p>{children}</p>
      <EntryRestore {...props} />
    </Dialog>
  );
}

/** Shows a diff against the stored entry and the effects of restoring, and restores on confirmation. */
export function EntryRestore(props: RestoreProps) {
  const path = url`/v1/config/${props.entry.kind}/${props.entry.name}`;
  const stored = useResource<ConfigEntry>(path, ["config"]);
  // The form starts again for each stored version, but the error of a lost race must stay visible.
  const save = useWrite<SettledWrite<unknown>>();
  const look = () => {
    save.clear();
    stored.reload();
  };
  return (
    <LoadedData of={stored.error?.kind === "not-found" ? { ...stored, data: null, error: undefined } : stored}>
      {(record) => (
        <RestoreForm
          key={record?.ModifyIndex ?? 0}
          {...props}
          path={path}
          stored={record ?? undefined}
          save={save}
          onLook={look}
        />
      )}
    </LoadedData>
  );
}

interface RestoreFormProps extends RestoreProps {
  path: string;
  /** The stored entry, or `undefined` if it does not exist. */
  stored: ConfigEntry | undefined;
  save: PendingWrite<SettledWrite<unknown>>;
  onLook: () => void;
}

function RestoreForm({
  path,
  entry,
  subject = entryTitle(entry),
  stored,
  wanted,
  save,
  onLook,
  onClose,
}: RestoreFormProps) {
  const [before = "", body] = [stored, wanted(stored)].map((version) => version && entryText(version));
  const [method, target] = body ? (["PUT", "/v1/config"] as const) : (["DELETE", path] as const);
  const plan = useDryRun((signal) => planWrite(method, target, { body, signal }));
  const needed = writeRight(entry);
  const missing = useMissingRight(needed.right, needed.name);
  const restore = async () => {
    const result = await save.run(method, `${target}?wait-for-proxies=10s`, { cas: stored?.ModifyIndex ?? 0, body });
    if (!result.ok) return;
    notify(`${sentence(subject)} is ${body ? "restored" : "deleted"}. ${settledText(result.data)}`);
    onClose();
  };
  if (before === (body ?? ""))
    return <p>{save.isBusy ? "Waiting for the proxies…" : "The entry already has this content."}</p>;
  return (
    <div class="restore-form">
      {!body && <p>There was no such entry, so this deletes it.</p>}
      <Difference before={before} after={body ?? ""} />
      <PlanPreview plan={plan} />
      {save.error && <ErrorMessage error={save.error} onLook={onLook} />}
      <p class="buttons">
        {missing ? (
          <MissingRightNote missing={missing} />
        ) : (
          <button
            type="button"
            class={body ? "button primary" : "button danger"}
            disabled={save.isBusy || !plan?.ok}
            onClick={() => void restore()}
          >
            {save.isBusy ? "Waiting for the proxies…" : body ? "Restore" : "Delete"}
          </button>
        )}
        <button type="button" class="button" onClick={onClose}>
          Cancel
        </button>
      </p>
    </div>
  );
}
