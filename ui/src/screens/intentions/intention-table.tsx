import { DataTable, type TableColumn } from "../../components/data-table";
import { FilterBar, useFilter } from "../../components/field";
import { names, percent, rate } from "../../core/format";
import { link, useParameter } from "../../core/router";
import {
  actionOf,
  intentionId,
  namesItsSource,
  permissionText,
  type DecidedCalls,
  type IntentionRecord,
} from "./intention";

interface IntentionTableProps {
  rows: readonly IntentionRecord[];
  /** Calls keyed by the intention that applies to them. The key `undefined` represents the default policy. */
  calls: ReadonlyMap<IntentionRecord | undefined, DecidedCalls>;
  /** Whether calls without an intention are allowed, or `undefined` if unknown. */
  isAllowedByDefault: boolean | undefined;
  /** Returns whether a destination is in audit mode. Pass `*` to check the mesh-wide setting. */
  isAudited: (destination: string) => boolean;
}

/** A table row for an intention or for the default policy. */
interface PolicyRow {
  rule?: IntentionRecord;
  action: string;
  calls: DecidedCalls;
  isAudited: boolean;
}

const NO_CALLS: DecidedCalls = { perSecond: 0, refusedPerSecond: 0, calls: [] };

/** Lists intentions in precedence order, with their traffic. The default policy is always the last row. */
export function IntentionTable({ rows, calls, isAllowedByDefault, isAudited }: IntentionTableProps) {
  const [sort] = useParameter("sort");
  const policies = rows.map((rule): PolicyRow => ({
    rule,
    action: actionOf(rule),
    calls: calls.get(rule) ?? NO_CALLS,
    isAudited: isAudited(rule.DestinationName),
  }));
  const shown = useFilter(
    policies,
    ({ rule }) => `${rule?.SourceName ?? ""} ${rule?.DestinationName ?? ""} ${rule?.Description ?? ""}`,
    (row) => row.action,
  );
  const others: PolicyRow = {
    action: isAllowedByDefault === undefined ? "" : isAllowedByDefault ? "allow" : "deny",
    calls: calls.get(undefined) ?? NO_CALLS,
    isAudited: isAudited("*"),
  };

  /** The table reverses the order for `desc`, so compensate to keep the default policy last. */
  const last = sort.endsWith(":desc") ? -1 : 1;
  const by = (compare: (a: PolicyRow, b: PolicyRow) => number) => (a: PolicyRow, b: PolicyRow) =>
    a.rule && b.rule ? compare(a, b) : a.rule ? -last : last;
  const nameOf = ({ rule }: PolicyRow) => `${rule?.SourceName ?? ""} ${rule?.DestinationName ?? ""}`;
  const columns: TableColumn<PolicyRow>[] = [
    {
      id: "SourceName",
      title: "The first match decides",
      width: "40%",
      compare: by((a, b) => nameOf(a).localeCompare(nameOf(b))),
      cell: ({ rule, calls }) =>
        rule ? <IntentionName rule={rule} calls={calls} /> : <>All other calls {callNames(calls)}</>,
    },
    {
      id: "Action",
      title: "Action",
      compare: by((a, b) => a.action.localeCompare(b.action)),
      cell: ({ rule, action, isAudited }) => (
        <span title={rule?.Permissions?.map(permissionText).join("\n")}>
          {action} {!rule && <span class="soft">by default</span>}
          {isAudited && action !== "allow" && <span class="odd"> only recorded</span>}
        </span>
      ),
    },
    {
      id: "Precedence",
      title: <span title="Exact names rank above wildcards. The highest matching intention decides.">Precedence</span>,
      isNumber: true,
      from: "wide",
      width: "104px",
      compare: by((a, b) => (a.rule?.Precedence ?? 0) - (b.rule?.Precedence ?? 0)),
      cell: ({ rule }) => rule?.Precedence,
    },
    {
      id: "rate",
      title: "Requests/s",
      isNumber: true,
      compare: by((a, b) => a.calls.perSecond - b.calls.perSecond),
      cell: ({ calls }) => (calls.perSecond > 0 ? rate(calls.perSecond) : "–"),
    },
    {
      id: "refused",
      title: "Refused",
      isNumber: true,
      from: "medium",
      cell: ({ rule, calls }) => (
        <RefusedShare calls={calls} isIntended={rule?.Action === "deny" && namesItsSource(rule)} />
      ),
    },
  ];
  // While hovered, the table appends new rows at the end. The key of the default policy changes with the row
  // count, so that row stays last.
  const rowKey = (row: PolicyRow) => (row.rule ? `${nameOf(row)} ${row.rule.SourcePeer ?? ""}` : `${shown.length}`);
  const number = (action: string) => policies.filter((row) => row.action === action).length;
  return (
    <>
      <FilterBar
        label="Filter by service"
        statuses={{ allow: number("allow"), deny: number("deny"), "by request": number("by request") }}
      />
      <DataTable
        class="intention-table"
        caption="Intentions by precedence"
        columns={columns}
        rows={[...shown, others]}
        rowKey={rowKey}
      />
    </>
  );
}

/** Lists the calls that match a wildcard intention or the default policy. */
const callNames = ({ calls }: DecidedCalls) => <span class="soft">{names(calls, 3)}</span>;

function IntentionName({
  rule: { SourceName, SourcePeer, DestinationName, Precedence },
  calls,
}: {
  rule: IntentionRecord;
  calls: DecidedCalls;
}) {
  return (
    <a href={link`intentions/${intentionId({ source: SourceName, destination: DestinationName, peer: SourcePeer })}`}>
      {SourceName}
      {SourcePeer && <span class="soft"> of {SourcePeer}</span>} → {DestinationName}{" "}
      {Precedence < 9 && callNames(calls)}
    </a>
  );
}

function RefusedShare({
  calls: { perSecond, refusedPerSecond },
  isIntended,
}: {
  calls: DecidedCalls;
  isIntended: boolean;
}) {
  if (refusedPerSecond === 0) return <>{perSecond > 0 ? "0" : "–"}</>;
  const share = refusedPerSecond / Math.max(perSecond, refusedPerSecond);
  return <b class={isIntended ? "soft" : "bad"}>{share > 0.995 ? "all" : percent(share)}</b>;
}
