import { Expiry } from "../../components/expiry";
import { link } from "../../core/router";
import type { ObservedProxy } from "../../data/observations";
import "./gateway.css";

/** Lists the certificates that these gateways serve, sorted by earliest expiry. */
export function GatewayCertificates({ proxies }: { proxies: readonly ObservedProxy[] }) {
  const rows = proxies.flatMap((proxy) => (proxy.Certificates ?? []).map((certificate) => ({ proxy, ...certificate })));
  return (
    <ul class="gateway-rows">
      {rows
        .sort((a, b) => a.ExpiresMillis - b.ExpiresMillis)
        .map(({ proxy, Source, ExpiresMillis }, index) => (
          <li key={index}>
            <b>{Source}</b>
            <Expiry at={ExpiresMillis} />
            <span class="soft">
              <a href={link`services/${proxy.Service}`}>{proxy.Service}</a> on {proxy.Node}
            </span>
          </li>
        ))}
    </ul>
  );
}
