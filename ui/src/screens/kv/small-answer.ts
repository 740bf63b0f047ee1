import { useEffect, useState } from "preact/hooks";

import { requestHeaders } from "../../core/api";
import { inDatacenter } from "../../core/datacenter";

/** Maximum response length. Reading is aborted for longer responses. */
const CHARS_MAX = 4_000_000;
/** Delay between a change and the next fetch. */
const PAUSE_MILLIS = 900;

interface SmallAnswer<T> {
  /** The response, or `undefined` if it is still loading, too long or could not be read. */
  data: T | undefined;
  isTooLong: boolean;
}

/**
 * Fetches an optional response that may be too large, such as the list of all keys. Fetches again when `version`
 * changes.
 */
export function useSmallAnswer<T>(path: string | undefined, version: number): SmallAnswer<T> {
  const [answer, setAnswer] = useState<{ path: string; data: T | undefined }>();
  const known = answer?.path === path ? answer : undefined;
  const isTooLong = known !== undefined && known.data === undefined;
  useEffect(() => {
    if (path === undefined || isTooLong) return;
    const controller = new AbortController();
    const timer = setTimeout(
      () => {
        void readSmall<T>(path, controller.signal).then(
          (data) => controller.signal.aborted || setAnswer({ path, data }),
        );
      },
      known ? PAUSE_MILLIS : 0,
    );
    return () => {
      clearTimeout(timer);
      controller.abort();
    };
  }, [path, version, isTooLong]);
  return { data: known?.data, isTooLong };
}

async function readSmall<T>(path: string, signal: AbortSignal): Promise<T | undefined> {
  try {
    const response = await fetch(inDatacenter(path), { headers: requestHeaders(), signal, cache: "no-store" });
    // The KV API returns 404 if there are no keys.
    if (response.status === 404) return [] as T;
    if (!response.ok || !response.body) return undefined;
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let text = ""; ;) {
      const { done, value } = await reader.read();
      if (done) return JSON.parse(text) as T;
      text += value;
      if (text.length <= CHARS_MAX) continue;
      await reader.cancel();
      return undefined;
    }
  } catch {
    return undefined;
  }
}
