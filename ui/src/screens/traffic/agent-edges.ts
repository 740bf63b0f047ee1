/** Converts the local agent's traffic metrics to a traffic report, for use while no server is reachable. */
import type { TrafficCall, TrafficReport } from "../../data/observations";
import { isRefusal } from "../../data/refusal-reasons";

interface AgentEdge {
  /** `inbound` if the destination's proxy recorded the edge, or `outbound` if the caller's proxy did. */
  Direction: "inbound" | "outbound";
  Source: string;
  Destination: string;
  Requests: number;
  /** Number of failed requests, excluding refusals. */
  Failures: number;
  P50Millis: number | null;
  P95Millis: number | null;
  P99Millis: number | null;
  Retries: number;
  /** Number of new connections. It is used instead of `Requests` for non-HTTP services. */
  ConnectionsOpened: number;
  RequestBytesPerSecond: number;
  ResponseBytesPerSecond: number;
  Reasons: Readonly<Record<string, number>>;
}

/** Response of `GET /v1/agent/connect/edges`. */
export interface AgentEdges {
  WindowSeconds: number;
  Edges: readonly AgentEdge[];
}

/**
 * Converts the agent's edges to the format of a cluster traffic report. If both services are local, the caller's
 * metrics are used.
 */
export function reportOfAgent({ WindowSeconds, Edges }: AgentEdges, now: number): TrafficReport {
  const calls = new Map<string, TrafficCall>();
  for (const edge of [...Edges].sort((a, b) => a.Direction.localeCompare(b.Direction))) {
    const key = `${edge.Source} ${edge.Destination}`;
    const refusals = Object.entries(edge.Reasons).reduce(
      (sum, [reason, count]) => sum + (isRefusal(reason) ? count : 0),
      0,
    );
    const known = calls.get(key);
    const requests = edge.Requests || Math.max(edge.ConnectionsOpened, refusals);
    calls.set(key, {
      Source: edge.Source,
      Destination: edge.Destination,
      Requests: requests,
      Failures: edge.Failures,
      // Prefer the destination's count, because the caller may see a refusal only as a closed connection.
      Refusals: Math.max(refusals, known?.Refusals ?? 0),
      PerSecond: requests / (WindowSeconds || 1),
      P50Millis: edge.P50Millis ?? 0,
      P95Millis: edge.P95Millis ?? 0,
      P99Millis: edge.P99Millis ?? 0,
      Retries: edge.Retries,
      BytesPerSecond: edge.RequestBytesPerSecond + edge.ResponseBytesPerSecond,
      Reasons: { ...known?.Reasons, ...edge.Reasons },
      SinceMillis: 0,
      Series: [],
      Subsets: [],
    });
  }
  return {
    FromMillis: now - WindowSeconds * 1_000,
    UntilMillis: now,
    StepSeconds: WindowSeconds,
    Steps: 1,
    Calls: [...calls.values()],
  };
}
