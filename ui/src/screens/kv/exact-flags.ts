import { useEffect, useState } from "preact/hooks";

import { requestHeaders } from "../../core/api";
import { inDatacenter } from "../../core/datacenter";
import { flagsOf, type KeyRecord } from "./key-value";

/**
 * Returns the flags of a key or version as an exact decimal string, or `undefined` while they are loading. `path`
 * is the API path that returns the record.
 */
export function useExactFlags(
  path: string,
  record: Pick<KeyRecord, "Flags" | "ModifyIndex"> | null,
): string | undefined {
  const [exact, setExact] = useState<{ index: number; flags: string }>();
  const index = record?.ModifyIndex ?? 0;
  const isExact = Number.isSafeInteger(record?.Flags ?? 0);
  useEffect(() => {
    if (isExact) return;
    const controller = new AbortController();
    void fetch(inDatacenter(path), { headers: requestHeaders(), signal: controller.signal, cache: "no-store" })
      .then(async (response) => response.ok && setExact({ index, flags: flagsOf(await response.text()) }))
      .catch(() => undefined);
    return () => controller.abort();
  }, [path, index, isExact]);
  if (isExact) return String(record?.Flags ?? 0);
  return exact?.index === index ? exact.flags : undefined;
}
