/** The calls of one agent, for the time in which no server answers. */
import type { TrafficCall, TrafficReport } from "../../data/observations";
import { isRefusal } from "../../data/refusal-reasons";

interface AgentEdge {
  /** The proxy of the called or of the calling service has counted. */
  Direction: "inbound" | "outbound";
  Source: string;
  Destination: string;
  Requests: number;
  /** Without refusals. */
  Failures: number;
  P50Millis: number | null;
  P95Millis: number | null;
  P99Millis: number | null;
  Retries: number;
  /** Of a service without HTTP, connections are counted instead of requests. */
  ConnectionsOpened: number;
  RequestBytesPerSecond: number;
  ResponseBytesPerSecond: number;
  Reasons: Readonly<Record<string, number>>;
}

/** `GET /v1/agent/connect/edges` */
export interface AgentEdges {
  WindowSeconds: number;
  Edges: readonly AgentEdge[];
}

/** The same calls in the form of a cluster's report. Of a call between two services of the agent, the caller's view counts. */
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
      // The called side knows why; a caller may notice only that its connection has ended.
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
