import { useMemo } from "preact/hooks";

import { url } from "../../core/paths";
import { useResource, type Resource } from "../../core/resource";
import type { ProxyReport } from "../../data/observations";
import { instanceRows, type InstanceHealth, type InstanceRow } from "./health";

/** Fetches the instances of a service together with their proxies. */
export function useInstances(name: string): Resource<InstanceRow[]> {
  const topics = ["services", "checks", "nodes"] as const;
  const instances = useResource<InstanceHealth[]>(url`/v1/health/service/${name}`, topics, {
    atMostEveryMillis: 1_000,
  });
  const sidecars = useResource<InstanceHealth[]>(url`/v1/health/connect/${name}`, topics, { atMostEveryMillis: 1_000 });
  const proxies = useResource<ProxyReport>("/v1/internal/ui/proxies", ["proxies"]).data?.Proxies;
  const data = useMemo(
    () =>
      sidecars.isLoading
        ? undefined
        : instances.data && instanceRows(instances.data, sidecars.data ?? [], proxies ?? []),
    [instances.data, sidecars.data, sidecars.isLoading, proxies],
  );
  return { ...instances, data };
}
