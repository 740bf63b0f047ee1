/** Support for writes with `?wait-for-proxies=10s`, which wait until the proxies have applied the change. */
import { count, duration, names } from "../core/format";

/** Response to a write with `wait-for-proxies`. `Result` holds the endpoint's normal response. */
export interface SettledWrite<T> {
  Result: T;
  Index: number;
  AfterMillis: number;
  Proxies: {
    Concerned: number;
    Current: number;
    Behind: readonly { Node: string; ID: string; Service: string; Why: string }[] | null;
  };
}

/** Describes the outcome of the write, such as "Applied to 6 of 6 proxies in 0.4 s." */
export function settledText({ AfterMillis, Proxies }: SettledWrite<unknown>): string {
  if (Proxies.Concerned === 0) return "No proxies are affected.";
  const behind = Proxies.Behind ?? [];
  const text = `Applied to ${Proxies.Current} of ${count(Proxies.Concerned, "proxy", "proxies")} in ${duration(AfterMillis)}.`;
  return behind.length === 0
    ? text
    : `${text} Pending: ${names(behind.map((proxy) => `${proxy.Service} on ${proxy.Node}`))}.`;
}
