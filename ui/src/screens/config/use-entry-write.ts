import { useState } from "preact/hooks";

import type { ApiError } from "../../core/api-error";
import { url } from "../../core/paths";
import { useWrite } from "../../core/use-write";
import type { SettledWrite } from "../../data/settled-write";
import type { ConfigEntry } from "./config-entry";

export interface EntryWrite {
  /** Saves an entry (JSON) if it still has this index, 0 for a new one, and waits for the proxies. */
  save: (body: string, index: number) => Promise<EntryWriteResult>;
  remove: (entry: ConfigEntry) => Promise<EntryWriteResult>;
  isBusy: boolean;
  error: ApiError | undefined;
  clear: () => void;
}

/** `settled` is missing if nothing was written, or perhaps. `error`: why. */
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

/** Writes of config entries. A lost race is an error of the kind `conflict`. */
export function useEntryWrite(): EntryWrite {
  const write = useWrite<SettledWrite<boolean>>();
  const [isLate, setLate] = useState(false);
  const run = async (method: "PUT" | "DELETE", path: string, cas: number, body?: string): Promise<EntryWriteResult> => {
    setLate(false);
    const result = await write.run(method, `${path}?wait-for-proxies=10s`, { cas, body });
    if (!result.ok) return { error: result.error.kind === "conflict" ? LOST_RACE : result.error };
    // A write that waits has the usual answer inside its own.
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
