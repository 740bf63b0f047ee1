import { Dialog } from "../../components/dialog";
import { ErrorMessage } from "../../components/loaded-data";
import { url } from "../../core/paths";
import { notify } from "../../core/questions";
import { settledText } from "../../data/settled-write";
import { usePlan } from "./config-plan";
import { entryText, type ConfigEntry } from "./config-entry";
import { PlanView } from "./plan-view";
import { useEntryWrite } from "./use-entry-write";

interface DeleteDialogProps {
  /** Name of the item to delete, such as `service-router web`. */
  subject: string;
  entry: ConfigEntry;
  /** The entry to save instead, if only a part of it is deleted. */
  remaining?: ConfigEntry;
  onClose: () => void;
  onDeleted: () => void;
}

/** Shows the effects of deleting an entry, and deletes it on confirmation. */
export function DeleteDialog({ subject, entry, remaining, onClose, onDeleted }: DeleteDialogProps) {
  const index = entry.ModifyIndex ?? 0;
  const body = remaining && entryText(remaining);
  const planned = usePlan(
    body ? "PUT" : "DELETE",
    body ? "/v1/config" : url`/v1/config/${entry.Kind}/${entry.Name}`,
    index,
    body,
  );
  const write = useEntryWrite();
  const remove = async () => {
    const { settled } = await (body ? write.save(body, index) : write.remove(entry));
    if (!settled) return;
    notify(`Deleted ${subject}. ${settledText(settled)}`);
    onClose();
    onDeleted();
  };
  return (
    <Dialog title={`Delete ${subject}?`} onClose={onClose}>
      {entry.Kind === "kv-history" && (
        <p class="config-note">This discards the earlier versions of its keys, unless another entry covers them.</p>
      )}
      <PlanView planned={planned} subject={`${entry.Kind} ${entry.Name}`} />
      {write.error && <ErrorMessage error={write.error} />}
      <p class="buttons">
        <button
          type="button"
          class="button danger"
          disabled={write.isBusy || !planned.maySave}
          onClick={() => void remove()}
        >
          {write.isBusy ? "Waiting for the proxies…" : "Delete"}
        </button>
        <button type="button" class="button" autofocus onClick={onClose}>
          Cancel
        </button>
      </p>
    </Dialog>
  );
}
