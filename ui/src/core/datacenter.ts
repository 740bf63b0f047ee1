/**
 * The datacenter that this page shows.
 *
 * It is part of the address. Another one is another page load, so that no data of the previous one stays.
 */
import { parseAddress, withQuery } from "./paths";
import { settings } from "./settings";

const own = settings.datacenter;

export const datacenter =
  typeof window === "undefined" ? own : parseAddress(settings.contentPath, own, window.location).datacenter;

/** Each agent answers this itself, also while the shown datacenter cannot be reached. */
export const DATACENTER_LIST = "/v1/catalog/datacenters";

/** Adds the datacenter to a path of the API, if it is not that of this page's agent. */
export function inDatacenter(path: string, wanted = datacenter): string {
  return wanted === own || path === DATACENTER_LIST ? path : withQuery(path, { dc: wanted });
}

/** Whether a path of the API is about this page's agent, although the page shows another datacenter. */
export function isOfOtherAgent(path: string, wanted = datacenter): boolean {
  return wanted !== own && path.startsWith("/v1/agent/");
}
