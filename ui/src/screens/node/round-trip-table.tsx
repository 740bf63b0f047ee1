import { DataTable } from "../../components/data-table";
import { EmptyMessage, LoadedData } from "../../components/loaded-data";
import { latency } from "../../core/format";
import { useResource } from "../../core/resource";
import { link } from "../../core/router";
import { roundTrips, type NodeCoordinate, type RoundTrip } from "./round-trips";

/** Shows the estimated round-trip times from this node to the other nodes. */
export function RoundTripTable({ node }: { node: string }) {
  const coordinates = useResource<NodeCoordinate[]>("/v1/coordinate/nodes", ["nodes"], { atMostEveryMillis: 60_000 });
  return (
    <LoadedData of={coordinates}>
      {(nodes) => {
        const rows = roundTrips(node, nodes);
        const [nearest, median, farthest] = [rows?.[0], rows?.[Math.floor(rows.length / 2)], rows?.at(-1)];
        if (!nearest || !median || !farthest)
          return (
            <EmptyMessage
              title="No round-trip times yet"
              text="Agents estimate them from gossip. The estimates settle a few minutes after the start."
            />
          );
        return (
          <>
            <ul class="facts node-trips">
              <li>
                <b>{latency(nearest.millis)}</b> to the nearest node
              </li>
              <li>
                <b>{latency(median.millis)}</b> to half of them
              </li>
              <li>
                <b>{latency(farthest.millis)}</b> to the farthest
              </li>
            </ul>
            <DataTable
              caption="Estimated round-trip times"
              rows={rows ?? []}
              rowKey={(row) => row.node}
              sort="rtt:asc"
              columns={[
                {
                  id: "node",
                  title: "Node",
                  width: "26%",
                  compare: (a, b) => a.node.localeCompare(b.node, "en", { numeric: true }),
                  cell: (row) => <a href={link`nodes/${row.node}`}>{row.node}</a>,
                },
                {
                  id: "rtt",
                  title: "Round trip",
                  isNumber: true,
                  compare: (a, b) => a.millis - b.millis,
                  cell: (row) => latency(row.millis),
                },
                { id: "distance", title: "Distance", cell: (row) => <Distance row={row} farthest={farthest.millis} /> },
              ]}
            />
          </>
        );
      }}
    </LoadedData>
  );
}

function Distance({ row, farthest }: { row: RoundTrip; farthest: number }) {
  const end = `${(100 * row.millis) / (farthest || 1)}%`;
  return (
    <svg class="node-distance" height="20" aria-hidden="true">
      <line x1="0" x2={end} y1="10" y2="10" />
      <line class="end" x1={end} x2={end} y1="5" y2="15" />
    </svg>
  );
}
