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
  /** By the intention that decides; `undefined`: the default policy. */
  calls: ReadonlyMap<IntentionRecord | undefined, DecidedCalls>;
  /** Whether calls without an intention are allowed; `undefined`: not known. */
  isAllowedByDefault: boolean | undefined;
  /** Whether denials of a called service are only recorded; of `*`: of all. */
  isAudited: (destination: string) => boolean;
}

/** An intention, or the default policy. */
interface PolicyRow {
  rule?: IntentionRecord;
  action: string;
  calls: DecidedCalls;
  isAudited: boolean;
}

const NO_CALLS: DecidedCalls = { perSecond: 0, refusedPerSecond: 0, calls: [] };

/** Intentions in the order in which they decide, with their calls. The default policy is the last row in any order. */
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

  /** The table turns the order round for `desc`. */
  const last = sort.endsWith(":desc") ? -1 : 1;
  const by = (compare: (a: PolicyRow, b: PolicyRow) => number) => (a: PolicyRow, b: PolicyRow) =>
    a.rule && b.rule ? compare(a, b) : a.rule ? -last : last;
  const nameOf = ({ rule }: PolicyRow) => `${rule?.SourceName ?? ""} ${rule?.DestinationName ?? ""}`;
  const columns: TableColumn<PolicyRow>[] = [
    {
      id: "SourceName",
      title: "The first match decides",
      width: "48%",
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
  // The table adds new rows at the end while the pointer is on it; a key of its own keeps the default policy last.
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

/** Calls that intentions for several services decide about. */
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
      <span class="soft" title="Precedence">
        {Precedence}
      </span>{" "}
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
