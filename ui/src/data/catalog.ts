/** Response types of the Consul endpoints that several screens use. */

/** `GET /v1/internal/ui/services` */
export interface ServiceSummary {
  Kind?: string;
  Name: string;
  Datacenter: string;
  Tags: readonly string[];
  Nodes: readonly string[];
  ExternalSources: readonly string[];
  InstanceCount: number;
  ChecksPassing: number;
  ChecksWarning: number;
  ChecksCritical: number;
  ConnectedWithProxy: boolean;
  ConnectedWithGateway: boolean;
}

export interface HealthCheck {
  Node: string;
  CheckID: string;
  Name: string;
  Status: string;
  Notes: string;
  Output: string;
  ServiceID: string;
  ServiceName: string;
  Type: string;
  Interval: string;
  Timeout: string;
  ModifyIndex: number;
}

export interface ServiceInstance {
  ID: string;
  Service: string;
  Kind?: string;
  Address: string;
  Port: number;
  Tags: readonly string[];
  Meta: Readonly<Record<string, string>>;
}

/** `GET /v1/internal/ui/nodes` and `/v1/internal/ui/node/NAME` */
export interface NodeSummary {
  ID: string;
  Node: string;
  Address: string;
  TaggedAddresses: Readonly<Record<string, string>>;
  Meta: Readonly<Record<string, string>>;
  Services: readonly ServiceInstance[];
  Checks: readonly HealthCheck[];
}

export interface StatusCounts {
  Total: number;
  Passing: number;
  Warning: number;
  Critical: number;
}

/** `GET /v1/internal/ui/catalog-overview` */
export interface CatalogOverview {
  Nodes: readonly StatusCounts[];
  Services: readonly (StatusCounts & { Name: string })[];
}

export interface ServerState {
  ID: string;
  Name: string;
  Address: string;
  NodeStatus: string;
  Version: string;
  Healthy: boolean;
  LastContact: string;
  LastIndex: number;
  /** `leader`, `voter` or `non-voter`. */
  Status: string;
  /** Absent until the leader has evaluated the server's health. */
  StableSince?: string;
}

/** `GET /v1/operator/autopilot/state` */
export interface AutopilotState {
  Healthy: boolean;
  /** Number of servers that can fail without the cluster losing quorum. */
  FailureTolerance: number;
  Leader: string;
  Voters: readonly string[];
  Servers: Readonly<Record<string, ServerState>>;
}

/** Returns the most severe of the given check statuses. */
export function worstStatus(statuses: readonly string[]): string {
  return ["critical", "warning"].find((status) => statuses.includes(status)) ?? "passing";
}

export function serviceStatus(service: ServiceSummary): string {
  return service.ChecksCritical > 0 ? "critical" : service.ChecksWarning > 0 ? "warning" : "passing";
}

/** Returns the display name of a service kind, such as `API gateway` for `api-gateway`. */
export const kindTitle = (kind: string) => kind.replace("-", " ").replace(/^api/, "API");
