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

/** The agent's descriptions of a route that matches every request. */
const CATCH_ALL = ["all requests", "path /*"];

/** Omits the routes after a catch-all route, such as the default route, because no request reaches them. */
export function reachableRoutes(routes: readonly ServiceRoute[]): readonly ServiceRoute[] {
  const last = routes.findIndex((route) => CATCH_ALL.includes(route.Matches));
  return last < 0 ? routes : routes.slice(0, last + 1);
}

/** Merges routes that have the same targets and timeout, such as routes that differ only in retries or headers. */
export function mergedRoutes(routes: readonly ServiceRoute[]): ServiceRoute[] {
  const merged = new Map<string, ServiceRoute>();
  for (const route of reachableRoutes(routes)) {
    const target = JSON.stringify([route.TimeoutMillis, route.Shares]);
    const same = merged.get(target);
    merged.set(target, same ? { ...same, Matches: `${same.Matches}, ${route.Matches}` } : route);
  }
  return [...merged.values()];
}
