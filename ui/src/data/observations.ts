/**
 * Response types of the `/v1/internal/ui/*` endpoints that report data collected from agents. Times are in Unix
 * milliseconds.
 */
import type { ReportCoverage } from "../components/loaded-data";

/**
 * Counts for one time step. The API does not send `denials`. `seriesByCall` moves refusals caused by an explicit
 * deny into that field.
 */
export type StepCounts = readonly [requests: number, failures: number, refusals: number, denials?: number];

/** Counts of HTTP responses. Older servers send neither field. */
export interface ResponseCounts {
  /** Number of responses for each status code. */
  Statuses?: Readonly<Record<string, number>>;
  /** Number of 4xx responses, excluding refusals. */
  ClientErrors?: number;
}

export interface TrafficCall extends ResponseCounts {
  /**
   * The calling service. It is empty in the aggregate row for all other calls, and `hidden` if the token may not
   * read the service.
   */
  Source: string;
  Destination: string;
  Requests: number;
  Failures: number;
  Refusals: number;
  PerSecond: number;
  P50Millis: number;
  P95Millis: number;
  P99Millis: number;
  /** Whether the call uses HTTP. If not, each connection counts as one request. Older servers omit this field. */
  UsesHTTP?: boolean;
  /**
   * Number of client connections to a gateway that failed before sending a request. `Requests` and `Failures`
   * include them.
   */
  FailedConnections?: number;
  Retries: number;
  BytesPerSecond: number;
  /** Number of failures and refusals by reason id. */
  Reasons: Readonly<Record<string, number>>;
  /** Whether a wildcard intention denies the call. This is set by `withWildcardDenials`, not by the API. */
  isDeniedByWildcard?: boolean;
  SinceMillis: number;
  /** One entry per step, oldest first. */
  Series: readonly StepCounts[];
  /** Per-version metrics, as measured at the called instances. Empty if there is only one version. */
  Subsets: readonly TrafficSubset[];
  /** Older servers omit this field and all that follow. */
  Timeouts?: number;
  /** Number of responses for each gRPC status, such as `UNAVAILABLE`. */
  GRPCStatuses?: Readonly<Record<string, number>>;
  RequestBytes?: number;
  ResponseBytes?: number;
  Connections?: ConnectionSignals | null;
  /** Only sent for `by=instance`. */
  Instances?: readonly TrafficInstance[];
}

/** Metrics of the TCP connections of a call. */
export interface ConnectionSignals {
  Closed: number;
  ClosedBySource: number;
  ClosedByDestination: number;
  MeanLifetimeMillis: number;
  /** Number of responses for which the time to the first byte was measured. */
  Responses: number;
  FirstByteP50Millis: number;
  FirstByteP95Millis: number;
  /** Average number of connections that have waited more than a second for a response. */
  Stalled: number;
}

/** The part of a call that one instance has sent or received. */
export interface TrafficInstance extends Omit<TrafficSubset, "Subset"> {
  Side: "source" | "destination";
  Instance: string;
  Node: string;
  /** Empty if the instance has no version. */
  Version: string;
}

export interface TrafficSubset extends ResponseCounts {
  Subset: string;
  Requests: number;
  Failures: number;
  P50Millis: number;
  P95Millis: number;
  Series: readonly StepCounts[];
}

/** `GET /v1/internal/ui/traffic?window=1m&until=MILLIS&service=NAME&by=instance` */
export interface TrafficReport extends ReportCoverage {
  FromMillis: number;
  UntilMillis: number;
  StepSeconds: number;
  Steps: number;
  /** Whether each step has data. Older servers omit this field. */
  Covered?: readonly boolean[];
  /** The oldest time for which any agent has data, or 0 if it is unknown. Older servers omit this field. */
  RetainedSinceMillis?: number;
  Calls: readonly TrafficCall[];
  /** Traffic that each gateway receives from outside the mesh. Older servers omit this field. */
  Clients?: readonly TrafficCall[];
  /** Inbound traffic per step of the service named in the `service` parameter. Older servers omit this field. */
  Received?: readonly ReceivedStep[];
}

export interface ReceivedStep {
  Requests: number;
  Failures: number;
  Refusals: number;
  ClientErrors?: number;
  FailedConnections?: number;
  /** Latency percentiles, which are `null` if the step has no HTTP requests. */
  P50Millis?: number | null;
  P95Millis?: number | null;
  P99Millis?: number | null;
}

export interface ObservedProblem {
  Reason: string;
  Detail: string;
  Severity: string;
}

export interface ObservedProxy {
  Node: string;
  ID: string;
  Service: string;
  CarriedBy: string;
  Listen: string;
  WantedIndex: number;
  AppliedIndex: number;
  SettledIndex: number;
  /** How long the proxy's configuration has been out of date, or 0 if it is current. */
  BehindMillis: number;
  IntentionsKnown: boolean;
  LeafSerial: string;
  /**
   * Expiry time of the leaf certificate, or 0 if the proxy has none yet. Absent for mesh gateways, which need no
   * certificate.
   */
  LeafExpiresMillis?: number;
  /** Certificates that a gateway's listeners serve. `Source` names the origin, such as `inline-certificate shop`. */
  Certificates?: readonly { Source: string; ExpiresMillis: number }[] | null;
  Version: string;
  UptimeSeconds: number;
  Upstreams: readonly { Name: string; Bind: string; Endpoints: readonly string[] }[];
  Problems: readonly ObservedProblem[];
}

/** Returns the expiry times of all certificates of a proxy. */
export function expiriesOf({ LeafExpiresMillis = 0, Certificates }: ObservedProxy): number[] {
  return [LeafExpiresMillis, ...(Certificates ?? []).map(({ ExpiresMillis }) => ExpiresMillis)].filter(
    (millis) => millis > 0,
  );
}

/** `GET /v1/internal/ui/proxies` */
export interface ProxyReport extends ReportCoverage {
  Proxies: readonly ObservedProxy[];
}

export interface RefusedRequest {
  Node: string;
  AtMillis: number;
  Outbound: boolean;
  Source: string;
  Destination: string;
  Instance: string;
  Method: string;
  Path: string;
  Status: number;
  Reason: string;
  Detail: string;
  /** One sentence that explains why the request was refused or failed. */
  Cause?: string;
  /**
   * The last stage that the request reached: `connected`, `sent`, `first_byte` or `last_byte`. Empty if no
   * connection was established.
   */
  Progress?: string;
  TookMicros: number;
  RequestID: string;
  TraceID: string;
  Rule: string;
  RuleIndex: number;
  Audited: boolean;
  Upstream: string;
  Trail: readonly string[];
  Skipped: number;
}

/** `GET /v1/internal/ui/refusals?service=&reason=` */
export interface RefusalReport extends ReportCoverage {
  Refusals: readonly RefusedRequest[];
}

export interface DiagnosticFinding {
  /** The reporting node. Empty if the finding concerns the whole cluster or mesh. */
  Node: string;
  ID: string;
  Group: string;
  /** `critical` or `warning`. */
  Status: string;
  /** Describes the problem and its cause. */
  Detail: string;
  /** Suggested fix. */
  Hint: string;
  /**
   * The object that the finding is about. `Kind` is `call` (`Source` calls `Name`), `service`, `node`, `entry`
   * (`Name` is `kind/name`), or empty.
   */
  Subject?: { Kind: string; Name: string; Source: string } | null;
  /**
   * Index of the root cause in `Findings`, or `null` if this finding is a root cause. Older servers omit this
   * field.
   */
  CausedBy?: number | null;
  Evidence?: FindingEvidence | null;
}

/** The observations on which a finding or an explanation is based. */
export interface FindingEvidence {
  Confidence: "high" | "medium" | "low";
  /** Time at which the problem began, or 0 if it is unknown. */
  BeganMillis: number;
  Observations: readonly string[];
  /** Changes to the component shortly before the problem began. */
  Changes: readonly { AtMillis: number; Summary: string }[];
  /** What the agents could not observe. */
  Gaps: readonly string[];
  /** Keys of the services that the problem affects. */
  Affected: readonly string[];
}

export interface TrafficAnomaly {
  ID: string;
  Source: string;
  Destination: string;
  Outage: boolean;
  Detail: string;
  /** Index of the root cause in `Anomalies`, or `null` if this anomaly is a root cause. */
  CausedBy: number | null;
  Evidence: FindingEvidence | null;
}

/** `GET /v1/internal/ui/anomalies?at=MILLIS` */
export interface AnomalyReport extends ReportCoverage {
  Anomalies: readonly TrafficAnomaly[];
  /** Calls with too few requests for a comparison. Older servers omit this field, and ignore `at`. */
  NotEnoughData?: readonly { Source: string; Destination: string }[];
}

/** `GET /v1/internal/ui/diagnostics` */
export interface DiagnosticReport extends ReportCoverage {
  Findings: readonly DiagnosticFinding[];
  /** Whether the token may read all findings and their details. */
  Complete?: boolean;
}

export interface CatalogChange {
  Index: number;
  AtMillis: number;
  /** `config-entry`, `service`, `check`, `node`, `leader`, `acl`, `ca` or `restore`. */
  Kind: string;
  /** Name of the changed object. For a config entry, this is `kind/name`. A restore has no name. */
  Name: string;
  Node: string;
  AccessorID: string;
  Who: string;
  Summary: string;
  Before: unknown;
  After: unknown;
}

/** `GET /v1/internal/ui/changes?since=INDEX&kind=&name=&limit=100`, newest first. */
export interface ChangeReport {
  Index: number;
  KnownAfter: number;
  Changes: readonly CatalogChange[];
}
