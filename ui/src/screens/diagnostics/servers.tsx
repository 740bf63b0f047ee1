import { DataTable, type TableColumn } from "../../components/data-table";
import { ErrorMessage, LoadedData, MissingRightNote } from "../../components/loaded-data";
import { Page } from "../../components/page";
import { StatusMark } from "../../components/status";
import { count, duration } from "../../core/format";
import { url } from "../../core/paths";
import { ask, notify } from "../../core/questions";
import { useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { link } from "../../core/router";
import { useWrite } from "../../core/use-write";
import type { AutopilotState } from "../../data/catalog";
import { isJudged, isUnhealthy, serverRows, tolerance, type ClusterMember, type ServerRow } from "./server-rows";

/** Shows the servers, their roles and health, and the failure tolerance of the cluster. */
export function ServersScreen() {
  // There is no event for a server that becomes slow, so also refresh on the agents' diagnostics reports.
  const autopilot = useResource<AutopilotState>(
    "/v1/operator/autopilot/state",
    ["leader", "nodes", "checks", "diagnostics"],
    { atMostEveryMillis: 3_000 },
  );
  const members = useResource<ClusterMember[]>("/v1/agent/members", ["nodes"], { atMostEveryMillis: 30_000 });
  const rows = autopilot.data ? serverRows(autopilot.data, members.data) : [];
  const leader = rows.find((row) => row.server.Status === "leader");
  const verdict = autopilot.data && tolerance(autopilot.data);
  return (
    <Page
      title="Servers"
      parent={{ title: "Overview", href: link`overview` }}
      facts={[rows.length > 0 && count(rows.length, "server"), leader && `${leader.server.Name} leads`]}
    >
      <LoadedData of={autopilot}>
        {() => (
          <>
            {verdict && (
              <p class="summary" role="status">
                <StatusMark status={verdict.status}>{verdict.text}</StatusMark>
              </p>
            )}
            <ServerTable rows={rows} onChanged={autopilot.reload} />
          </>
        )}
      </LoadedData>
    </Page>
  );
}

function ServerTable({ rows, onChanged }: { rows: readonly ServerRow[]; onChanged: () => void }) {
  const transfer = useWrite<{ Success: boolean }>();
  const missing = useMissingRight("operator:write");
  const lead = async ({ server }: ServerRow) => {
    const isSure = await ask({
      title: `Make ${server.Name} the leader?`,
      text: "Writes wait for a moment while the leadership moves. Nothing is lost.",
      yes: "Make it the leader",
    });
    if (!isSure || !(await transfer.run("POST", url`/v1/operator/raft/transfer-leader?id=${server.ID}`)).ok) return;
    notify(`${server.Name} leads.`);
    onChanged();
  };
  const columns: TableColumn<ServerRow>[] = [
    {
      id: "server",
      title: "Server",
      width: "22%",
      cell: ({ server }) => <a href={link`nodes/${server.Name}`}>{server.Name}</a>,
    },
    {
      id: "role",
      title: "Role",
      width: "18%",
      cell: (row) => (row.server.Status === "leader" ? <b>{row.role}</b> : row.role),
    },
    { id: "health", title: "Health", cell: (row) => <ServerHealth row={row} /> },
    {
      id: "stable",
      title: "Unchanged for",
      from: "medium",
      cell: ({ server }) =>
        isJudged(server.StableSince) ? duration(Date.now() - Date.parse(server.StableSince)) : "–",
    },
    { id: "address", title: "Address", from: "wide", cell: ({ server }) => server.Address },
    { id: "version", title: "weft", from: "wide", width: "80px", cell: ({ version }) => version },
    {
      id: "action",
      title: <span class="hidden">Action</span>,
      width: "124px",
      cell: (row) =>
        row.isCandidate &&
        !missing && (
          <button type="button" class="plain" disabled={transfer.isBusy} onClick={() => void lead(row)}>
            Make leader…
          </button>
        ),
    },
  ];
  return (
    <>
      <DataTable caption="Servers" columns={columns} rows={rows} rowKey={({ server }) => server.ID} />
      {missing && (
        <p>
          Transfer of the leadership: <MissingRightNote missing={missing} />
        </p>
      )}
      {transfer.error && <ErrorMessage error={transfer.error} onLook={onChanged} />}
    </>
  );
}

/** Entries that are on their way to a healthy server at any time. */
const ENTRIES_ON_THE_WAY = 100;

function ServerHealth({ row: { server, entriesBehind } }: { row: ServerRow }) {
  if (isUnhealthy(server)) {
    const contact = server.LastContact === "never" ? "no contact yet" : `last contact ${server.LastContact} ago`;
    return (
      <StatusMark status="critical">{`${server.NodeStatus === "alive" ? "unhealthy" : server.NodeStatus}, ${contact}`}</StatusMark>
    );
  }
  return (
    <StatusMark status="passing">
      {entriesBehind > ENTRIES_ON_THE_WAY ? `healthy, ${count(entriesBehind, "entry", "entries")} behind` : "healthy"}
    </StatusMark>
  );
}
