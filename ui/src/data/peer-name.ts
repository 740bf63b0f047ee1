import { covers, keyIn, splitKey } from "../core/service-name";

/**
 * Splits a name from a traffic report into service and peer. Reports name the services of a peered cluster
 * `SERVICE.PEER.peer`.
 */
export function splitPeerName(name: string): { service: string; peer: string } {
  const [, service = name, peer = ""] = /^(.+)\.([^.]+)\.peer$/.exec(name) ?? [];
  return { service, peer };
}

/** Returns whether an intention's source matches the caller. A `*` source matches only the services of one cluster. */
export function isSourceOf(
  { SourceName, SourcePeer = "" }: { SourceName: string; SourcePeer?: string },
  caller: string,
): boolean {
  const { service, peer } = splitPeerName(caller.toLowerCase());
  return SourcePeer.toLowerCase() === peer && covers(SourceName, service);
}

interface MatchedIntention {
  SourceName: string;
  SourcePeer?: string;
  DestinationName: string;
  Action?: string;
  JWT?: unknown;
}

/**
 * Returns the intention that applies to a call. `rows` must be sorted by precedence. An intention that restricts
 * all callers in its own namespace also denies callers from other namespaces, unless the same entry has a source
 * that matches them.
 */
export function firstMatch<Row extends MatchedIntention>(
  rows: readonly Row[],
  caller: string,
  destination: string,
): Row | undefined {
  const applying = rows.filter((row) => covers(row.DestinationName, destination));
  const closes = (row: Row) =>
    row.SourceName === keyIn(splitKey(row.DestinationName).namespace, "*") &&
    (row.Action !== "allow" || Boolean(row.JWT));
  const named = applying.find((row) => isSourceOf(row, caller));
  const closing = applying.find((row) => closes(row) && isSourceOf({ ...row, SourceName: "*/*" }, caller));
  const isFirst =
    closing &&
    (!named ||
      (named.DestinationName !== closing.DestinationName && applying.indexOf(closing) < applying.indexOf(named)));
  return isFirst ? closing : named;
}
