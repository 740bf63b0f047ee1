import { DataTable, type TableColumn } from "../../components/data-table";
import { FilterBar, useFilter } from "../../components/field";
import { EmptyMessage } from "../../components/loaded-data";
import { StatusMark } from "../../components/status";
import { link } from "../../core/router";
import { useCheckHistory } from "./check-history";
import { InstanceThread } from "./check-list";
import { byStatus, isMaintenance, proxyState, statusCounts, type InstanceRow } from "./health";

interface InstanceTableProps {
  /** Name of the service or node that the instances belong to. */
  of: string;
  rows: readonly InstanceRow[];
}

/** Lists instances with their check history of the last 15 minutes. Unhealthy instances come first. */
export function InstanceTable({ of, rows }: InstanceTableProps) {
  const history = useCheckHistory(of);
  const shown = useFilter(rows, textOf, (row) => row.status);
  const byName = (a: InstanceRow, b: InstanceRow) =>
    a.service.ID.localeCompare(b.service.ID, "en", { numeric: true }) ||
    a.node.localeCompare(b.node, "en", { numeric: true });
  if (rows.length === 0)
    return (
      <EmptyMessage
        title="No instances"
        text="An agent registers the services on its machine."
        command="weft services register service.hcl"
      />
    );
  const columns: TableColumn<InstanceRow>[] = [
    {
      id: "name",
      title: "Instance",
      width: "24%",
      compare: byName,
      cell: ({ service, node }) => (
        <a href={link`services/${service.Service}/instances/${node}/${service.ID}`}>
          {service.ID}{" "}
          <span class="soft">
            {node === of ? service.ID !== service.Service && `of ${service.Service}` : `on ${node}`}
          </span>
        </a>
      ),
    },
    {
      id: "status",
      title: "Checks",
      width: "30%",
      compare: (a, b) => byStatus(a, b) || byName(a, b),
      cell: (row) => <InstanceState row={row} />,
    },
    { id: "when", title: "Last 15 minutes", cell: (row) => <InstanceThread row={row} history={history} /> },
    {
      id: "address",
      title: "Address",
      width: "150px",
      from: "wide",
      cell: (row) => <span class="soft">{row.address}</span>,
    },
    { id: "proxy", title: "Proxy", width: "130px", from: "medium", cell: (row) => <ProxyState row={row} /> },
  ];
  return (
    <>
      <FilterBar label="Filter by name, node, tag or output" statuses={statusCounts(rows)} />
      <DataTable
        class="service-instances"
        caption="Instances"
        columns={columns}
        rows={shown}
        rowKey={(row) => row.key}
        sort="status:asc"
      />
    </>
  );
}

/** Returns the searchable text of an instance, using the same fields as the Consul UI. */
function textOf({ service, node, address, checks }: InstanceRow): string {
  const meta = Object.entries(service.Meta).flat();
  return [service.ID, node, address, ...service.Tags, ...meta, ...checks.map((check) => check.Output)].join(" ");
}

/** Shows the status of an instance, and the output of the failing check if there is one. */
function InstanceState({ row }: { row: InstanceRow }) {
  const failing = row.checks.find(isMaintenance) ?? row.checks.find((check) => check.Status === row.status);
  const text =
    row.status === "passing"
      ? "passing"
      : `${row.status}: ${[failing?.Output.trim(), failing?.Notes, failing?.Name].find(Boolean) ?? ""}`;
  return (
    <StatusMark status={row.status}>
      <span class="shortened" title={row.status === "passing" ? undefined : text}>
        {text}
      </span>
    </StatusMark>
  );
}

export function ProxyState({ row }: { row: InstanceRow }) {
  const state = proxyState(row);
  if (!state) return <span class="soft">none</span>;
  return state.status === "passing" ? (
    <span class="soft">{state.text}</span>
  ) : (
    <StatusMark status={state.status}>
      <span class="shortened" title={state.text}>
        {state.text}
      </span>
    </StatusMark>
  );
}
