/** A service in reports about calls. Those of a peered cluster are named `SERVICE.PEER.peer` there. */
export function splitPeerName(name: string): { service: string; peer: string } {
  const [, service = name, peer = ""] = /^(.+)\.([^.]+)\.peer$/.exec(name) ?? [];
  return { service, peer };
}

/** Whether an intention's source is this caller. Also `*` stands only for the services of one cluster. */
export function isSourceOf({ SourceName, SourcePeer = "" }: { SourceName: string; SourcePeer?: string }, caller: string): boolean {
  const { service, peer } = splitPeerName(caller.toLowerCase());
  return SourcePeer.toLowerCase() === peer && (SourceName === "*" || SourceName.toLowerCase() === service);
}
