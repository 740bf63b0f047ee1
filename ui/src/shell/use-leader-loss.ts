import { useEffect, useRef } from "preact/hooks";

import { notifyAll } from "../core/live";
import { useResource } from "../core/resource";

/**
 * Reloads all data when the cluster loses or regains its leader. Losing the leader causes no write, so there is no
 * change event for it.
 */
export function useLeaderLoss(): void {
  // Subscribe to `traffic` as a timer, because its events arrive at fixed intervals even without a leader.
  const { data, error } = useResource<string>("/v1/status/leader", ["leader", "traffic"]);
  const isLost = data === "" || error?.kind === "unavailable";
  const wasLost = useRef(isLost);
  useEffect(() => {
    if (isLost !== wasLost.current) notifyAll();
    wasLost.current = isLost;
  }, [isLost]);
}
