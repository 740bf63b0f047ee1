/** Routes of a service, as returned by the agent. */

export interface RouteShare {
  Percent: number;
  Service: string;
  Subset: string;
  /** Healthy instances in the form `NODE/ID`. */
  Instances: readonly string[];
  /** Services or subsets that get the requests if no instance is healthy. */
  Failover: readonly string[];
}

export interface ServiceRoute {
  /** Description of the matched requests, such as `path /pay*`. */
  Matches: string;
  TimeoutMillis: number;
  Shares: readonly RouteShare[];
}

/** Merges routes that have the same targets and timeout, such as routes that differ only in retries or headers. */
export function mergedRoutes(routes: readonly ServiceRoute[]): ServiceRoute[] {
  const merged = new Map<string, ServiceRoute>();
  for (const route of routes) {
    const target = JSON.stringify([route.TimeoutMillis, route.Shares]);
    const same = merged.get(target);
    merged.set(target, same ? { ...same, Matches: `${same.Matches}, ${route.Matches}` } : route);
  }
  return [...merged.values()];
}
