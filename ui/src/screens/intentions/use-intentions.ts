import { useEffect, useState } from "preact/hooks";

import { useResource, type Resource } from "../../core/resource";
import type { IntentionRecord } from "./intention";

/** Fetches all intentions, sorted by precedence. */
export const useIntentions = () => useResource<IntentionRecord[]>("/v1/connect/intentions", ["config"]);

/** Fetches the default decision, which applies to calls that match no intention for a specific service. */
export function useDefaultPolicy(): Resource<{ Allowed: boolean }> {
  return useResource("/v1/connect/intentions/check?source=*&destination=*", ["config"]);
}

/** Debounces a value so that typing does not send a request for each keystroke. */
export function useQuietValue(value: string): string {
  const [quiet, setQuiet] = useState(value);
  useEffect(() => {
    const timer = setTimeout(() => setQuiet(value), 300);
    return () => clearTimeout(timer);
  }, [value]);
  return quiet;
}
