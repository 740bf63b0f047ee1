import { duration } from "../core/format";
import { link } from "../core/router";
import { expiriesOf, type ObservedProxy } from "../data/observations";

/** When the next certificate of any proxy or gateway expires, for the facts of a page; `undefined`: there is none. */
export function nextExpiry(proxies: readonly ObservedProxy[]) {
  const first = proxies.flatMap(expiriesOf).reduce((least, millis) => Math.min(least, millis), Infinity);
  if (first === Infinity) return undefined;
  const left = first - Date.now();
  return (
    <a href={link`certificates`}>
      {left > 0 ? (
        <>
          next certificate expires in <b>{duration(left)}</b>
        </>
      ) : (
        <span class="bad">a certificate expired {duration(-left)} ago</span>
      )}
    </a>
  );
}

/** The time until a certificate expires, or since it has. */
export function Expiry({ at }: { at: number }) {
  const left = at - Date.now();
  const title = new Date(at).toLocaleString("en-GB");
  return left > 0 ? <span title={title}>expires in {duration(left)}</span> : <b class="bad" title={title}>expired {duration(-left)} ago</b>;
}
