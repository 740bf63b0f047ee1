import { allowCall } from "../../components/allow-dialog";
import { DataTable, type TableColumn } from "../../components/data-table";
import { Icon } from "../../components/icon";
import { explain, explainCall } from "../../components/why-panel";
import { clock } from "../../core/format";
import { callTitle } from "../../data/call-names";
import { causeOf, isAllowable, isExplainable, kindOf, KINDS, type RequestGroup } from "./requests";

interface GroupTableProps {
  groups: readonly RequestGroup[];
  /** Key of the group whose requests are shown. */
  chosen: string;
  onChoose: (key: string) => void;
}

/** Lists refused and failed requests, grouped by call and cause. */
export function GroupTable({ groups, chosen, onChoose }: GroupTableProps) {
  const columns: TableColumn<RequestGroup>[] = [
    {
      id: "call",
      title: "Call",
      width: "22%",
      compare: (a, b) => a.key.localeCompare(b.key),
      cell: ({ key, latest }) => (
        <button type="button" class="plain" aria-pressed={key === chosen} onClick={() => onChoose(key)}>
          <Icon kind={KINDS[kindOf(latest)].icon} /> {callTitle(latest.Source, latest.Destination)}
        </button>
      ),
    },
    { id: "cause", title: "Cause", cell: ({ latest }) => causeOf(latest) },
    {
      id: "reason",
      title: "Reason",
      width: "190px",
      from: "wide",
      compare: (a, b) => a.latest.Reason.localeCompare(b.latest.Reason),
      cell: ({ latest }) => <code>{latest.Reason}</code>,
    },
    {
      id: "count",
      title: "Requests",
      width: "82px",
      isNumber: true,
      from: "medium",
      compare: (a, b) => a.count - b.count,
      cell: ({ count }) => count,
    },
    {
      id: "latest",
      title: "Latest",
      width: "84px",
      isNumber: true,
      from: "medium",
      compare: (a, b) => a.latest.AtMillis - b.latest.AtMillis,
      cell: ({ latest }) => clock(latest.AtMillis, true),
    },
    {
      id: "actions",
      title: <span class="hidden">Actions</span>,
      width: "128px",
      cell: ({ latest }) => <GroupActions group={latest} />,
    },
  ];
  return (
    <DataTable
      caption="Causes"
      class="causes"
      sortParameter="causes"
      columns={columns}
      rows={groups}
      rowKey={({ key }) => key}
      rowClass={({ key }) => (key === chosen ? "chosen" : "")}
    />
  );
}

function GroupActions({ group }: { group: RequestGroup["latest"] }) {
  const { Source: source, Destination: destination, RequestID: id } = group;
  const name = callTitle(source, destination);
  if (!isExplainable(group)) return null;
  return (
    <>
      <button
        type="button"
        class="plain"
        aria-label={`Why? ${name}`}
        onClick={() => (id ? explain("request", id) : explainCall({ source, destination }))}
      >
        Why?
      </button>
      {isAllowable(group) && (
        <button
          type="button"
          class="plain"
          aria-label={`Allow… ${name}`}
          onClick={() => allowCall({ source, destination })}
        >
          Allow…
        </button>
      )}
    </>
  );
}
