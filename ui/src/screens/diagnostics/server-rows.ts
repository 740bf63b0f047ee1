/** Computes the roles of the servers and the failure tolerance of the cluster. */
import { names } from "../../core/format";
import type { AutopilotState, ServerState } from "../../data/catalog";

export interface ServerRow {
  server: ServerState;
  /** Role label, such as `leads`. */
  role: string;
  /** Number of Raft log entries by which this server lags behind the leader. */
  entriesBehind: number;
  /** Whether leadership can be transferred to this server. */
  isCandidate: boolean;
  version: string;
}

/** An element of the response of `GET /v1/agent/members`. */
export interface ClusterMember {
  Name: string;
  Tags: Readonly<Record<string, string>>;
}

const ROLES: Record<string, string> = { leader: "leads", voter: "votes", "non-voter": "has no vote yet" };

/** Returns one row per server, with the leader first and the rest sorted by name. */
export function serverRows({ Servers }: AutopilotState, members: readonly ClusterMember[] = []): ServerRow[] {
  const servers = Object.values(Servers);
  const newest = Math.max(0, ...servers.map((server) => server.LastIndex));
  const hasLeader = servers.some((server) => server.Status === "leader");
  const rows = servers.map((server): ServerRow => ({
    server,
    role: ROLES[server.Status] ?? server.Status,
    entriesBehind: newest - server.LastIndex,
    isCandidate: hasLeader && !isUnhealthy(server) && server.Status === "voter",
    // Take the weft version from the build tag, because servers report the compatible Consul version as their
    // version.
    version: /weft-([\w.-]+)/.exec(members.find((member) => member.Name === server.Name)?.Tags.build ?? "")?.[1] ?? "",
  }));
  return rows.sort(
    (a, b) =>
      Number(b.server.Status === "leader") - Number(a.server.Status === "leader") ||
      a.server.Name.localeCompare(b.server.Name, "en", { numeric: true }),
  );
}

/** Returns whether autopilot has evaluated a server, based on its `StableSince` timestamp. */
export function isJudged(since: string | undefined): since is string {
  return since !== undefined && Date.parse(since) > 0;
}

/**
 * Returns whether a server is known to be unhealthy. During its first second, a new leader reports all servers as
 * unhealthy since 1970 because it has not evaluated them yet.
 */
export function isUnhealthy({ Healthy, NodeStatus, StableSince }: ServerState): boolean {
  return !Healthy && (NodeStatus !== "alive" || isJudged(StableSince));
}

export interface ToleranceVerdict {
  status: "passing" | "warning" | "critical";
  text: string;
}

/** Number of servers that may fail while a majority of the voters remains. */
export function failureTolerance(servers: readonly ServerState[]): number {
  const voters = servers.filter((server) => server.Status !== "non-voter");
  const healthy = voters.filter((server) => !isUnhealthy(server)).length;
  return Math.max(0, healthy - Math.floor(voters.length / 2) - 1);
}

/** Describes how many servers can fail without an outage. */
export function tolerance({ Servers }: AutopilotState): ToleranceVerdict {
  const servers = Object.values(Servers);
  const spare = failureTolerance(servers);
  const failed = servers.filter(isUnhealthy).map((server) => server.Name);
  const state = failed.length > 0 ? `${names(failed)} ${failed.length === 1 ? "is" : "are"} unhealthy. ` : "";
  if (!servers.some((server) => server.Status === "leader")) {
    return {
      status: "critical",
      text: `${state}The cluster has no leader, so nothing can be written. Start the missing servers: a majority must run.`,
    };
  }
  if (servers.length === 1)
    return {
      status: "passing",
      text: "This is the only server: if it fails, nothing can be written. Three servers tolerate one failure.",
    };
  if (spare === 0) {
    const remedy = servers.length < 3 ? "Three servers tolerate one failure." : "Repair or replace it soon.";
    return {
      status: servers.length < 3 && failed.length === 0 ? "passing" : "warning",
      text: `${state}If one more fails, nothing can be written. ${remedy}`,
    };
  }
  const more = spare === 1 ? "One server" : `${spare} servers`;
  return { status: failed.length > 0 ? "warning" : "passing", text: `${state}${more} can fail without an outage.` };
}
