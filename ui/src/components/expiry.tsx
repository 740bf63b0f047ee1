import { duration } from "../core/format";
import { link } from "../core/router";
import { expiriesOf, type ObservedProxy } from "../data/observations";

/** A fact for the head of a page if a certificate has expired. Upcoming expiries are routine, and a late renewal is a finding. */
export function expiredCertificate(proxies: readonly ObservedProxy[]) {
  const first = proxies.flatMap(expiriesOf).reduce((least, millis) => Math.min(least, millis), Infinity);
  if (first > Date.now()) return undefined;
  return (
    <a class="bad" href={link`certificates`}>
      a certificate expired {duration(Date.now() - first)} ago
    </a>
  );
}

/** The time until a certificate expires, or since it has. */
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
