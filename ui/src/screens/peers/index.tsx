import { DataTable, type TableColumn } from "../../components/data-table";
import { LoadedData } from "../../components/loaded-data";
import { Page } from "../../components/page";
import { StatusMark } from "../../components/status";
import { Ago } from "../../components/time";
import { count, names } from "../../core/format";
import { useResource } from "../../core/resource";
import type { ScreenDefinition } from "../screen";

/** The fields of a `GET /v1/peerings` element that this screen uses. */
interface Peering {
  Name: string;
  State: string;
  /** The datacenter is empty until the peer has connected. */
  Remote: { Datacenter: string };
  StreamStatus: {
    ImportedServices: string[];
    ExportedServices: string[];
    LastHeartbeat: string | null;
    LastError?: string;
  };
}

const STATUSES: Record<string, string> = { ACTIVE: "passing", FAILING: "critical", TERMINATED: "warning" };

function PeersScreen() {
  // There is no change event for peering state, so refresh on service and leader events.
  const peerings = useResource<Peering[]>("/v1/peerings", ["services", "leader"], { atMostEveryMillis: 5_000 });
  return (
    <Page title="Peers" facts={peerings.data && [count(peerings.data.length, "cluster")]}>
      <LoadedData
        of={peerings}
        empty={{
          title: "No peered clusters",
          text: "Peered clusters share services.",
          command: "weft peering generate-token -name=west",
        }}
      >
        {(rows) => <PeerTable rows={rows} />}
      </LoadedData>
    </Page>
  );
}

function PeerTable({ rows }: { rows: readonly Peering[] }) {
  const shared = (services: string[]) => (services.length > 0 ? names(services, 4) : <span class="soft">nothing</span>);
  const columns: TableColumn<Peering>[] = [
    {
      id: "name",
      title: "Peer",
      width: "18%",
      compare: (a, b) => a.Name.localeCompare(b.Name, "en", { numeric: true }),
      cell: (row) => row.Name,
    },
    {
      id: "state",
      title: "State",
      width: "22%",
      compare: (a, b) => a.State.localeCompare(b.State, "en"),
      cell: ({ State, StreamStatus }) => (
        <span title={StreamStatus.LastError}>
          <StatusMark status={STATUSES[State] ?? "unknown"}>{State.toLowerCase()}</StatusMark>
        </span>
      ),
    },
    {
      id: "datacenter",
      title: "Datacenter",
      width: "12%",
      from: "wide",
      compare: (a, b) => a.Remote.Datacenter.localeCompare(b.Remote.Datacenter, "en"),
      cell: ({ Remote }) => Remote.Datacenter || "–",
    },
    {
      id: "imported",
      title: "Imported",
      compare: (a, b) => a.StreamStatus.ImportedServices.length - b.StreamStatus.ImportedServices.length,
      cell: (row) => shared(row.StreamStatus.ImportedServices),
    },
    {
      id: "exported",
      title: "Exported",
      from: "medium",
      compare: (a, b) => a.StreamStatus.ExportedServices.length - b.StreamStatus.ExportedServices.length,
      cell: (row) => shared(row.StreamStatus.ExportedServices),
    },
    {
      id: "heartbeat",
      title: "Last heartbeat",
      width: "130px",
      from: "wide",
      cell: ({ StreamStatus: { LastHeartbeat } }) => (LastHeartbeat ? <Ago at={Date.parse(LastHeartbeat)} /> : "never"),
    },
  ];
  return (
    <DataTable caption="Peered clusters" columns={columns} rows={rows} rowKey={(row) => row.Name} sort="name:asc" />
  );
}

export const peerScreens: ScreenDefinition[] = [{ path: "peers", component: PeersScreen }];
