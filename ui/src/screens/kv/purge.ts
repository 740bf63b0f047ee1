/** The option to purge the history of keys while deleting them. */
import type { ReplyInfo } from "../../core/api";
import { notify } from "../../core/questions";

/** Returns a checkbox for `ask`. After the answer, `isChecked` has the user's choice. */
export function purgeChoice(label: string) {
  const choice = { label, isChecked: false, onInput: (isChecked: boolean) => void (choice.isChecked = isChecked) };
  return choice;
}

/** Reports a deletion, and whether the servers honoured the request to purge. */
export function notifyDeletion(subject: string, purge: { isChecked: boolean }, info: ReplyInfo): void {
  if (!purge.isChecked) notify(`Deleted ${subject}`);
  else if (info.applied.includes("purge")) notify(`Deleted ${subject} and its history`);
  else notify(`Deleted ${subject}, but the servers did not purge its history.`, true);
}
