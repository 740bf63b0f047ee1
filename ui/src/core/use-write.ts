import { useState } from "preact/hooks";

import { write, type ApiResult, type RequestOptions } from "./api";
import type { ApiError } from "./api-error";

export interface PendingWrite<T> {
  /** Sends the request. On failure, the error is returned and also stored in `error`. */
  run: (method: "PUT" | "POST" | "DELETE", path: string, options?: RequestOptions) => Promise<ApiResult<T>>;
  isBusy: boolean;
  /** Error of the last write, for display with `ErrorMessage`. */
  error: ApiError | undefined;
  clear: () => void;
}

/**
 * Hook that sends a write request and tracks its busy and error state.
 *
 * `const save = useWrite<boolean>(); … if ((await save.run("PUT", path, { body, cas: index })).ok)
 * notify("Saved");`
 */
export function useWrite<T>(): PendingWrite<T> {
  const [isBusy, setBusy] = useState(false);
  const [error, setError] = useState<ApiError>();
  const run: PendingWrite<T>["run"] = async (method, path, options) => {
    setBusy(true);
    setError(undefined);
    const result = await write<T>(method, path, options);
    setBusy(false);
    if (!result.ok) setError(result.error);
    return result;
  };
  return { run, isBusy, error, clear: () => setError(undefined) };
}
