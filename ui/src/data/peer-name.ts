import { covers, keyIn, splitKey } from "../core/service-name";

/** A service in reports about calls. Those of a peered cluster are named `SERVICE.PEER.peer` there. */
export function splitPeerName(name: string): { service: string; peer: string } {
  const [, service = name, peer = ""] = /^(.+)\.([^.]+)\.peer$/.exec(name) ?? [];
  return { service, peer };
}

/** Whether an intention's source is this caller. Also `*` stands only for the services of one cluster. */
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
 * The intention that decides about a call. `rows`: by precedence. One that restricts all callers of its own namespace also denies
 * those of others, unless its entry has a source for them.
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
