/** Round-trip times between nodes, estimated from their network coordinates. */

/** An element of the response of `/v1/coordinate/nodes`. Times are in seconds. */
export interface NodeCoordinate {
  Node: string;
  Coord: { Vec: readonly number[]; Height: number; Adjustment: number };
}

/** Estimated round-trip time in milliseconds. Source: Consul documentation, "Network coordinates". */
export function roundTripMillis({ Coord: a }: NodeCoordinate, { Coord: b }: NodeCoordinate): number {
  const distance = Math.hypot(...a.Vec.map((value, index) => value - (b.Vec[index] ?? 0))) + a.Height + b.Height;
  const adjusted = distance + a.Adjustment + b.Adjustment;
  return 1_000 * (adjusted > 0 ? adjusted : distance);
}

export interface RoundTrip {
  node: string;
  millis: number;
}

/**
 * Returns the round-trip times from one node to all others, nearest first, or `undefined` if the node has no
 * coordinate.
 */
export function roundTrips(name: string, nodes: readonly NodeCoordinate[]): RoundTrip[] | undefined {
  const from = nodes.find((node) => node.Node === name);
  const others = nodes.filter((node) => node !== from);
  return (
    from &&
    others
      .map((other) => ({ node: other.Node, millis: roundTripMillis(from, other) }))
      .sort((a, b) => a.millis - b.millis)
  );
}
