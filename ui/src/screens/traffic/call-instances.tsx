import { CallErrors } from "../../components/call-columns";
import { DataTable, type TableColumn } from "../../components/data-table";
import { LoadedData } from "../../components/loaded-data";
import { latency, rate } from "../../core/format";
import { useResource } from "../../core/resource";
import { emptyRow } from "../../data/calls";
import { instanceName } from "../../data/grouping";
import type { TrafficCall, TrafficInstance, TrafficReport } from "../../data/observations";
import type { TrafficSpan } from "../../data/time-range";
import { trafficRequest } from "../../data/use-traffic";

interface CallInstancesProps {
  source: string;
  destination: string;
  span: TrafficSpan;
}

/** Lists the instances on both sides of a call. Each instance has its own counts; pairs of instances have none. */
export function CallInstances({ source, destination, span }: CallInstancesProps) {
  const report = useResource<TrafficReport>(...trafficRequest(span, destination, true));
  return (
    <LoadedData of={report}>
      {({ Calls }) => {
        const call = Calls.find(({ Source, Destination }) => Source === source && Destination === destination);
        return (
          call && (
            <>
              <InstanceTable title="Called instances" call={call} side="destination" />
              <InstanceTable title="Calling instances" call={call} side="source" />
            </>
          )
        );
      }}
    </LoadedData>
  );
}

const share = (part: number, { Requests }: TrafficInstance) => part / (Requests || 1);

function InstanceTable({ title, call, side }: { title: string; call: TrafficCall; side: TrafficInstance["Side"] }) {
  const rows = (call.Instances ?? [])
    .filter(({ Side }) => Side === side)
    .sort((a, b) => share(b.Failures, b) - share(a.Failures, a) || instanceName(a).localeCompare(instanceName(b)));
  if (rows.length === 0) return null;
  const columns: TableColumn<TrafficInstance>[] = [
    {
      id: "instance",
      title,
      cell: (row) => (
        <span title={instanceName(row)}>
          <span class="shortened">{row.Instance}</span>
          <span class="shortened soft">{[row.Node, row.Version].filter(Boolean).join(", ")}</span>
        </span>
      ),
    },
    {
      id: "requests",
      title: "Rate",
      width: "62px",
      isNumber: true,
      // The call's rate accounts for times without data, so the instance's rate is derived from it.
      cell: (row) => `${rate((call.PerSecond * row.Requests) / (call.Requests || 1))}/s`,
    },
    {
      id: "errors",
      title: "Errors",
      width: "84px",
      isNumber: true,
      cell: (row) => (
        <CallErrors
          row={{
            ...emptyRow(call.Source, call.Destination),
            failed: share(row.Failures, row),
            clientErrors: share(row.ClientErrors ?? 0, row),
          }}
        />
      ),
    },
    {
      id: "latency",
      title: "p95",
      width: "66px",
      isNumber: true,
      cell: ({ P95Millis }) => (P95Millis > 0 ? latency(P95Millis) : "–"),
    },
  ];
  return <DataTable class="call-instances" caption={title} columns={columns} rows={rows} rowKey={instanceName} />;
}
