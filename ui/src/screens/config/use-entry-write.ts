import { useState } from "preact/hooks";

import type { ApiError } from "../../core/api-error";
import { url } from "../../core/paths";
import { useWrite } from "../../core/use-write";
import type { SettledWrite } from "../../data/settled-write";
import type { ConfigEntry } from "./config-entry";

export interface EntryWrite {
  /** Saves an entry's JSON with check-and-set, then waits for the proxies to apply it. `index` is 0 for a new entry. */
  save: (body: string, index: number) => Promise<EntryWriteResult>;
  remove: (entry: ConfigEntry) => Promise<EntryWriteResult>;
  isBusy: boolean;
  error: ApiError | undefined;
  clear: () => void;
}

/** Result of a write. If the write failed or its outcome is unknown, `error` is set instead of `settled`. */
export interface EntryWriteResult {
  settled?: SettledWrite<boolean>;
  error?: ApiError;
}

const LOST_RACE: ApiError = {
  kind: "conflict",
  status: 409,
  reason: "",
  text: "Nothing was saved. Compare the two versions.",
};

/** Saves and deletes config entries. A failed check-and-set is reported as a `conflict` error. */
export function useEntryWrite(): EntryWrite {
  const write = useWrite<SettledWrite<boolean>>();
  const [isLate, setLate] = useState(false);
  const run = async (method: "PUT" | "DELETE", path: string, cas: number, body?: string): Promise<EntryWriteResult> => {
    setLate(false);
    const result = await write.run(method, `${path}?wait-for-proxies=10s`, { cas, body });
    if (!result.ok) return { error: result.error.kind === "conflict" ? LOST_RACE : result.error };
    // With `wait-for-proxies`, the usual boolean response is wrapped in the `Result` field.
    if (result.data.Result) return { settled: result.data };
    setLate(true);
    return { error: LOST_RACE };
  };
  return {
    save: (body, index) => run("PUT", "/v1/config", index, body),
    remove: ({ Kind, Name, ModifyIndex = 0 }) => run("DELETE", url`/v1/config/${Kind}/${Name}`, ModifyIndex),
    isBusy: write.isBusy,
    error: isLate || write.error?.kind === "conflict" ? LOST_RACE : write.error,
    clear: () => {
      setLate(false);
      write.clear();
    },
  };
}
