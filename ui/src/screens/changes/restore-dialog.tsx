import { useEffect, useState } from "preact/hooks";

import { Difference, prettyJson } from "../../components/code";
import { Dialog } from "../../components/dialog";
import { ErrorMessage, LoadedData, MissingRightNote } from "../../components/loaded-data";
import type { ApiResult } from "../../core/api";
import type { ApiError } from "../../core/api-error";
import { planWrite } from "../../core/dry-run";
import { moment } from "../../core/format";
import { url } from "../../core/paths";
import { notify } from "../../core/questions";
import { useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { useWrite } from "../../core/use-write";
import type { CatalogChange } from "../../data/observations";
import { settledText, type SettledWrite } from "../../data/settled-write";
import { PlanResult, type ConfigPlan } from "./plan-result";
import { entryTitle, ownFields, writeRight, type EntryName, type JsonRecord } from "./records";

interface RestoreDialogProps {
  change: CatalogChange;
  entry: EntryName;
  onClose: () => void;
}

/**
 * Restores a config entry to its version before a change. Shows a diff against the current version and the effects
 * of restoring.
 */
export function RestoreDialog({ change, entry, onClose }: RestoreDialogProps) {
  const { kind, name } = entry;
  const path = url`/v1/config/${kind}/${name}`;
  const current = useResource<JsonRecord>(path, ["config"]);
  const isMissing = current.error?.kind === "not-found";
  return (
    <Dialog title={`Restore ${entryTitle(entry)}`} isPanel onClose={onClose}>
      <p>As it was before {moment(change.AtMillis)}.</p>
      <LoadedData of={isMissing ? { ...current, data: {}, error: undefined } : current}>
        {(record) => (
          <RestoreForm
            key={String(record.ModifyIndex)}
            path={path}
            entry={entry}
            current={isMissing ? undefined : record}
            wanted={ownFields(change.Before)}
            onLook={current.reload}
            onClose={onClose}
          />
        )}
      </LoadedData>
    </Dialog>
  );
}

interface RestoreFormProps {
  path: string;
  entry: EntryName;
  /** The stored entry, or `undefined` if it does not exist. */
  current: JsonRecord | undefined;
  wanted: JsonRecord | undefined;
  onLook: () => void;
  onClose: () => void;
}

const LOST_RACE: ApiError = {
  kind: "conflict",
  status: 409,
  reason: "",
  text: "This page now compares with the newest version.",
};

function RestoreForm({ path, entry, current, wanted, onLook, onClose }: RestoreFormProps) {
  const [before, after] = [prettyJson(ownFields(current)), prettyJson(wanted)];
  const cas = Number(current?.ModifyIndex ?? 0);
  const plan = usePlan(path, wanted, before !== after);
  const save = useWrite<SettledWrite<unknown>>();
  const [conflict, setConflict] = useState<ApiError>();
  const { right, name: segment } = writeRight(entry);
  const missing = useMissingRight(right, segment);
  const error = conflict ?? save.error;
  const restore = async () => {
    const target = `${wanted ? "/v1/config" : path}?wait-for-proxies=10s`;
    const result = await save.run(wanted ? "PUT" : "DELETE", target, { cas, ...(wanted && { body: wanted }) });
    if (!result.ok) return;
    if (result.data.Result === false) {
      setConflict(LOST_RACE);
      onLook();
      return;
    }
    notify(`${entryTitle(entry)} is ${wanted ? "restored" : "deleted"}. ${settledText(result.data)}`);
    onClose();
  };
  if (before === after) return <p>The entry already has this content.</p>;
  return (
    <div class="restore-form">
      {!wanted && <p>There was no such entry, so this deletes it.</p>}
      <Difference before={before} after={after} />
      <h3>What would change</h3>
      {plan === undefined ? (
        <p class="soft">Checking…</p>
      ) : plan.ok ? (
        <PlanResult plan={plan.data} />
      ) : (
        <ErrorMessage error={plan.error} />
      )}
      {error && <ErrorMessage error={error} onLook={onLook} />}
      <p class="buttons">
        {missing ? (
          <MissingRightNote missing={missing} />
        ) : (
          <button
            type="button"
            class={wanted ? "button primary" : "button danger"}
            disabled={save.isBusy || !plan?.ok}
            onClick={() => void restore()}
          >
            {save.isBusy ? "Waiting for the proxies…" : wanted ? "Restore" : "Delete"}
          </button>
        )}
        <button type="button" class="button" onClick={onClose}>
          Cancel
        </button>
      </p>
    </div>
  );
}

/** Performs a dry run of the restore. Returns `undefined` until the result arrives. */
function usePlan(path: string, wanted: JsonRecord | undefined, isNeeded: boolean): ApiResult<ConfigPlan> | undefined {
  const [plan, setPlan] = useState<ApiResult<ConfigPlan>>();
  useEffect(() => {
    if (!isNeeded) return;
    const controller = new AbortController();
    const { signal } = controller;
    const answer = wanted
      ? planWrite<ConfigPlan>("PUT", "/v1/config", { body: wanted, signal })
      : planWrite<ConfigPlan>("DELETE", path, { signal });
    void answer.then((result) => !signal.aborted && setPlan(result));
    return () => controller.abort();
  }, []);
  return plan;
}
