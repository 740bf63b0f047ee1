import { address, link } from "../../core/router";
import { withQuery } from "../../core/paths";

/**
 * Returns the URL of this page with the panel for `call` open, or closed if no call is given. The selected time and
 * the filters are preserved.
 */
export function callHref(call?: { source: string; destination: string }): string {
  const query = Object.fromEntries(address.value.query);
  return withQuery(link`traffic`, { ...query, source: call?.source, destination: call?.destination });
}
