import { useMemo } from "preact/hooks";

import { DataTable, type TableColumn } from "../../components/data-table";
import { FilterBar, useFilter } from "../../components/field";
import { LoadedData } from "../../components/loaded-data";
import { Page } from "../../components/page";
import { severityOf, StatusMark } from "../../components/status";
import { count, names } from "../../core/format";
import { useResource } from "../../core/resource";
import { link } from "../../core/router";
import { worstStatus, type AutopilotState, type NodeSummary } from "../../data/catalog";
import { agentVersion, type PoolMember } from "../node/member";
import type { ScreenDefinition } from "../screen";
import { FilterSelect, useChosen } from "../services/filter-select";

interface NodeRow {
  node: NodeSummary;
  status: string;
  /** `leader` or `server`, or empty if the node is not a server. */
  role: string;
  /** Agent version. It is empty if the node has no agent or the version is not known yet. */
  version: string;
  /** Service names, excluding sidecar proxies. */
  services: string[];
}

function NodesScreen() {
  const nodes = useResource<NodeSummary[]>("/v1/internal/ui/nodes", ["nodes", "services", "checks"], {
    atMostEveryMillis: 5_000,
  });
  const autopilot = useResource<AutopilotState>("/v1/operator/autopilot/state", ["leader"]);
  const members = useResource<PoolMember[]>("/v1/agent/members", ["nodes"], { atMostEveryMillis: 15_000 });
  const rows = useMemo(() => {
    const versions = new Map(members.data?.map((member) => [member.Name, agentVersion(member)]));
    return nodes.data?.map((node) => rowOf(node, autopilot.data, versions.get(node.Node) ?? ""));
  }, [nodes.data, autopilot.data, members.data]);
  const troubled = rows?.filter((row) => row.status !== "passing").length ?? 0;
  return (
    <Page title="Nodes" facts={rows && [count(rows.length, "node"), troubled > 0 && `${troubled} with failing checks`]}>
      <LoadedData
        of={{ ...nodes, data: rows }}
        empty={{ title: "No nodes yet", command: "weft join-token create -node=web-1" }}
      >
        {(rows) => <NodeTable rows={rows} />}
      </LoadedData>
    </Page>
  );
}

function rowOf(node: NodeSummary, autopilot: AutopilotState | undefined, version: string): NodeRow {
  const server = Object.values(autopilot?.Servers ?? {}).find((server) => server.Name === node.Node);
  const services = node.Services.filter((service) => service.Kind !== "connect-proxy").map(
    (service) => service.Service,
  );
  return {
    node,
    status: worstStatus(node.Checks.map((check) => check.Status)),
    role: server ? (server.Status === "leader" ? "leader" : "server") : "",
    version,
    services: [...new Set(services)],
  };
}

function NodeTable({ rows }: { rows: readonly NodeRow[] }) {
  const versions = useChosen("version");
  // Match by prefix, because Consul UI URLs contain only the leading part of the version.
  const chosen = rows.filter(
    (row) => versions.length === 0 || versions.some((version) => `${row.version}.`.startsWith(`${version}.`)),
  );
  const shown = useFilter(
    chosen,
    ({ node, services, role }) => `${node.Node} ${node.Address} ${role} ${services.join(" ")}`,
    (row) => row.status,
  );
  const byName = (a: NodeRow, b: NodeRow) => a.node.Node.localeCompare(b.node.Node, "en", { numeric: true });
  // Skip alias checks, which only mirror the status of an instance.
  const failing = ({ node }: NodeRow) =>
    node.Checks.filter((check) => check.Status !== "passing" && check.Type !== "alias").map((check) => check.Name);
  const columns: TableColumn<NodeRow>[] = [
    {
      id: "node",
      title: "Node",
      width: "24%",
      compare: byName,
      cell: ({ node, role }) => (
        <a href={link`nodes/${node.Node}`}>
          {node.Node} {role && <span class="soft">{role}</span>}
        </a>
      ),
    },
    {
      id: "status",
      title: "Checks",
      width: "26%",
      compare: (a, b) => severityOf(a.status) - severityOf(b.status) || byName(a, b),
      cell: (row) => (
        <StatusMark status={row.status}>{row.status === "passing" ? "passing" : names(failing(row), 2)}</StatusMark>
      ),
    },
    {
      id: "address",
      title: "Address",
      from: "medium",
      compare: (a, b) => a.node.Address.localeCompare(b.node.Address, "en", { numeric: true }),
      cell: ({ node }) => node.Address,
    },
    {
      id: "version",
      title: "Version",
      from: "wide",
      width: "90px",
      compare: (a, b) => a.version.localeCompare(b.version, "en", { numeric: true }),
      cell: ({ version }) => <span class="soft">{version || "–"}</span>,
    },
    {
      id: "services",
      title: "Services",
      from: "wide",
      width: "28%",
      compare: (a, b) => a.services.length - b.services.length,
      cell: ({ services }) => <span class="soft">{names(services, 5)}</span>,
    },
  ];
  const number = (status: string) => chosen.filter((row) => row.status === status).length;
  const byVersion = Object.fromEntries(
    [...new Set(rows.map((row) => row.version))]
      .filter(Boolean)
      .map((version) => [version, rows.filter((row) => row.version === version).length]),
  );
  return (
    <>
      <FilterBar
        label="Filter by name, address or service"
        statuses={{ critical: number("critical"), warning: number("warning"), passing: number("passing") }}
      >
        <FilterSelect parameter="version" all="All versions" total={rows.length} counts={byVersion} />
      </FilterBar>
      <DataTable caption="Nodes" columns={columns} rows={shown} rowKey={({ node }) => node.Node} sort="status:asc" />
    </>
  );
}

export const nodeListScreens: ScreenDefinition[] = [{ path: "nodes", component: NodesScreen }];
