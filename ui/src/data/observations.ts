/** Answers of `/v1/internal/ui/*` with observations of the agents. Times are Unix milliseconds. */
import type { ReportCoverage } from "../components/loaded-data";

/** Counts within one step. The API has no `denials`: `seriesByCall` moves intended refusals there. */
export type StepCounts = readonly [requests: number, failures: number, refusals: number, denials?: number];

/** HTTP responses. Older servers send neither field. */
export interface ResponseCounts {
  /** By status code. */
  Statuses?: Readonly<Record<string, number>>;
  /** Those with a status of 400 to 499, without refusals. */
  ClientErrors?: number;
}

export interface TrafficCall extends ResponseCounts {
  /** Empty in the row that sums up all other calls; `hidden` if the token may not read it. */
  Source: string;
  Destination: string;
  Requests: number;
  Failures: number;
  Refusals: number;
  PerSecond: number;
  P50Millis: number;
  P95Millis: number;
  P99Millis: number;
  /** Without HTTP, connections count as requests. Older servers do not send it. */
  UsesHTTP?: boolean;
  /** Connections of a gateway's clients that failed before a request. `Requests` and `Failures` include them. */
  FailedConnections?: number;
  Retries: number;
  BytesPerSecond: number;
  /** Number of failures and refusals by reason id. */
  Reasons: Readonly<Record<string, number>>;
  /** Not from the API: `withWildcardDenials` sets it. */
  isDeniedByWildcard?: boolean;
  SinceMillis: number;
  /** One entry per step, oldest first. */
  Series: readonly StepCounts[];
  /** The called instances' view by version; empty if there is only one. */
  Subsets: readonly TrafficSubset[];
}

export interface TrafficSubset extends ResponseCounts {
  Subset: string;
  Requests: number;
  Failures: number;
  P50Millis: number;
  P95Millis: number;
  Series: readonly StepCounts[];
}

/** `GET /v1/internal/ui/traffic?window=1m&until=MILLIS&service=NAME` */
export interface TrafficReport extends ReportCoverage {
  FromMillis: number;
  UntilMillis: number;
  StepSeconds: number;
  Steps: number;
  Calls: readonly TrafficCall[];
  /** What each gateway receives from outside the mesh. Older servers do not send it. */
  Clients?: readonly TrafficCall[];
  /** With `service`: what that service receives in each step. Older servers do not send it. */
  Received?: readonly ReceivedStep[];
}

export interface ReceivedStep {
  Requests: number;
  Failures: number;
  Refusals: number;
  ClientErrors?: number;
  FailedConnections?: number;
  /** `null` without HTTP requests. */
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
  /** 0: it has the latest configuration. */
  BehindMillis: number;
  IntentionsKnown: boolean;
  LeafSerial: string;
  /** 0: it has no certificate yet. Mesh gateways need none, so theirs is missing. */
  LeafExpiresMillis?: number;
  /** What a gateway's listeners serve. `Source` is such as `inline-certificate shop`. */
  Certificates?: readonly { Source: string; ExpiresMillis: number }[] | null;
  Version: string;
  UptimeSeconds: number;
  Upstreams: readonly { Name: string; Bind: string; Endpoints: readonly string[] }[];
  Problems: readonly ObservedProblem[];
}

/** When each certificate of a proxy expires. */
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
  /** Why it was refused or failed, in one sentence. */
  Cause?: string;
  /** How far it got: `connected`, `sent`, `first_byte` or `last_byte`; empty: not as far as a connection. */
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
  /** Empty: it concerns the whole cluster or mesh. */
  Node: string;
  ID: string;
  Group: string;
  /** `critical` or `warning`. */
  Status: string;
  /** What is so, with its cause. */
  Detail: string;
  /** The remedy for this cause. */
  Hint: string;
  /** `Kind`: `call` (`Source` calls `Name`), `service`, `node`, `entry` (`Name` is `kind/name`), or empty. */
  Subject?: { Kind: string; Name: string; Source: string } | null;
  /** Position of the root cause in `Findings`; `null`: it is a cause itself. Older servers do not send it. */
  CausedBy?: number | null;
}

/** `GET /v1/internal/ui/diagnostics` */
export interface DiagnosticReport extends ReportCoverage {
  Findings: readonly DiagnosticFinding[];
  /** The token may read all findings with their details. */
  Complete?: boolean;
}

export interface CatalogChange {
  Index: number;
  AtMillis: number;
  /** `config-entry`, `service`, `check`, `node`, `leader`, `acl` or `ca`. */
  Kind: string;
  /** Of a config entry: `kind/name`. */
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
