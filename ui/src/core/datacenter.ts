/**
 * The datacenter that this page shows.
 *
 * The datacenter is part of the URL. Switching datacenters reloads the page, which discards all data of the
 * previous datacenter.
 */
import { parseAddress, withQuery } from "./paths";
import { settings } from "./settings";

const own = settings.datacenter;

export const datacenter =
  typeof window === "undefined" ? own : parseAddress(settings.contentPath, own, window.location).datacenter;

/** The local agent always serves this endpoint, so it works even if the selected datacenter is unreachable. */
export const DATACENTER_LIST = "/v1/catalog/datacenters";

/** Adds the `dc` parameter to an API path if the selected datacenter is not the local agent's. */
export function inDatacenter(path: string, wanted = datacenter): string {
  return wanted === own || path === DATACENTER_LIST ? path : withQuery(path, { dc: wanted });
}

/** Returns whether an API path would return data about the local agent while the page shows a remote datacenter. */
export function isOfOtherAgent(path: string, wanted = datacenter): boolean {
  return wanted !== own && path.startsWith("/v1/agent/");
}
