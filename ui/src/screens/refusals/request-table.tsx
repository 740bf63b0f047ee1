import { DataTable, type TableColumn } from "../../components/data-table";
import { clock } from "../../core/format";
import { callTitle } from "../../data/call-names";
import type { RefusedRequest } from "../../data/observations";
import { isTrouble, requestName, tookText } from "./requests";

interface RequestTableProps {
  rows: readonly RefusedRequest[];
  /** Name of the call that all rows belong to, such as `web → db`, or `undefined` if no call is selected. */
  call: string | undefined;
  onOpen: (request: RefusedRequest) => void;
}

/** Lists recorded requests, newest first. Clicking a request opens its details. */
export function RequestTable({ rows, call, onOpen }: RequestTableProps) {
  const columns: TableColumn<RefusedRequest>[] = [
    {
      id: "request",
      title: call ? `Requests ${call}` : "Requests",
      cell: (row) => (
        <button type="button" class="plain" title={requestName(row)} onClick={() => onOpen(row)}>
          {requestName(row)}
        </button>
      ),
    },
    ...(call === undefined
      ? [
          {
            id: "call",
            title: "Call",
            from: "medium" as const,
            cell: (row: RefusedRequest) => callTitle(row.Source, row.Destination),
          },
        ]
      : []),
    { id: "reason", title: "Reason", from: "wide", cell: (row) => <span class="soft">{row.Reason || "–"}</span> },
    {
      id: "status",
      title: "Status",
      width: "92px",
      isNumber: true,
      cell: (row) =>
        row.Audited ? (
          <span class="odd">audited</span>
        ) : (
          <span class={isTrouble(row) ? "bad" : ""}>{row.Status || "–"}</span>
        ),
    },
    { id: "took", title: "Took", width: "80px", isNumber: true, from: "medium", cell: tookText },
    { id: "time", title: "Time", width: "84px", isNumber: true, cell: (row) => clock(row.AtMillis, true) },
  ];
  return (
    <DataTable
      caption="Requests"
      class="requests"
      columns={columns}
      rows={rows}
      rowKey={(row) => `${row.RequestID} ${row.AtMillis} ${row.Node} ${row.Instance} ${row.TookMicros}`}
    />
  );
}
