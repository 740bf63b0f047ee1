import { duration } from "../core/format";
import { link } from "../core/router";
import { expiriesOf, type ObservedProxy } from "../data/observations";

/**
 * Returns a warning link for the page header if a certificate has expired. Upcoming expiries are not shown, because
 * they are routine and overdue renewals are already reported as findings.
 */
export function expiredCertificate(proxies: readonly ObservedProxy[]) {
  const first = proxies.flatMap(expiriesOf).reduce((least, millis) => Math.min(least, millis), Infinity);
  if (first > Date.now()) return undefined;
  return (
    <a class="bad" href={link`certificates`}>
      a certificate expired {duration(Date.now() - first)} ago
    </a>
  );
}

/** Shows the time until a certificate expires, or the time since it expired. */
export function Expiry({ at }: { at: number }) {
  const left = at - Date.now();
  const title = new Date(at).toLocaleString("en-GB");
  return left > 0 ? (
    <span title={title}>expires in {duration(left)}</span>
  ) : (
    <b class="bad" title={title}>
      expired {duration(-left)} ago
    </b>
  );
}
