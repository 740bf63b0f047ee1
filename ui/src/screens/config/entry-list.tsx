import { useMemo } from "preact/hooks";

import { DataTable, type TableColumn } from "../../components/data-table";
import { FilterBar, useFilter } from "../../components/field";
import { Icon } from "../../components/icon";
import { LoadedData } from "../../components/loaded-data";
import { Page } from "../../components/page";
import { Time } from "../../components/time";
import { count, tokenTitle } from "../../core/format";
import { url } from "../../core/paths";
import { useResource } from "../../core/resource";
import { link } from "../../core/router";
import type { CatalogChange, ChangeReport } from "../../data/observations";
import type { ScreenProps } from "../screen";
import { ENTRY_KINDS, entrySummary, problemsByEntry, type ConfigEntry } from "./config-entry";

interface EntryRow {
  key: string;
  entry: ConfigEntry;
  problems: readonly string[];
  /** The latest change to this entry in the servers' history. */
  change: CatalogChange | undefined;
}

/** Lists all entries, or the entries of one kind. Entries with problems come first. */
export function EntryListScreen({ parameters: { kind = "" } }: ScreenProps) {
  const entries = useResource<ConfigEntry[]>(url`/v1/config/${kind}`, ["config"]);
  const changes = useResource<ChangeReport>("/v1/internal/ui/changes?kind=config-entry&limit=500", ["config"]);
  const rows = useMemo(
    () => entries.data && rowsOf(entries.data, entries.info?.warnings ?? "", changes.data?.Changes ?? []),
    [entries.data, changes.data],
  );
  const troubled = rows?.filter((row) => row.problems.length > 0).length ?? 0;
  return (
    <Page
      title={kind || "Config entries"}
      parent={kind ? { title: "Config entries", href: link`config` } : undefined}
      facts={
        rows && [
          ENTRY_KINDS[kind]?.does,
          count(rows.length, "entry", "entries"),
          troubled > 0 && `${troubled} with problems`,
        ]
      }
      actions={
        <a class="button" href={link`config/create?kind=${kind || "service-defaults"}`}>
          New entry
        </a>
      }
    >
      <LoadedData
        of={{ ...entries, data: rows }}
        empty={{
          title: "No config entries yet",
          text: "They set protocols, routes and limits for services, and for the whole mesh.",
          command: `echo '{"Kind": "service-defaults", "Name": "web", "Protocol": "http"}' | weft config write -`,
        }}
      >
        {(rows) => <EntryTable rows={rows} />}
      </LoadedData>
    </Page>
  );
}

function rowsOf(entries: readonly ConfigEntry[], warnings: string, changes: readonly CatalogChange[]): EntryRow[] {
  const problems = problemsByEntry(warnings, entries);
  // `changes` is sorted newest first. Reverse it so that the newest change of each entry wins.
  const latest = new Map([...changes].reverse().map((change) => [change.Name.toLowerCase(), change]));
  const rows = entries.map((entry): EntryRow => {
    const key = `${entry.Kind}/${entry.Name}`;
    return { key, entry, problems: problems.get(key) ?? [], change: latest.get(key.toLowerCase()) };
  });
  return rows.sort((a, b) => Number(b.problems.length > 0) - Number(a.problems.length > 0) || byName(a, b));
}

const byName = (a: EntryRow, b: EntryRow) => a.entry.Name.localeCompare(b.entry.Name) || kindOrder(a) - kindOrder(b);
const kindOrder = ({ entry }: EntryRow) => Object.keys(ENTRY_KINDS).indexOf(entry.Kind);

function EntryTable({ rows }: { rows: readonly EntryRow[] }) {
  const shown = useFilter(
    rows,
    ({ key, entry }) => `${key} ${JSON.stringify(entry)}`,
    ({ entry }) => entry.Kind,
  );
  const columns: TableColumn<EntryRow>[] = [
    {
      id: "name",
      title: "Entry",
      width: "34%",
      compare: byName,
      cell: ({ entry }) => (
        <a href={link`config/${entry.Kind}/${entry.Name}`}>
          {entry.Name} <span class="soft">{entry.Kind}</span>
        </a>
      ),
    },
    { id: "content", title: "Sets", from: "medium", cell: ({ entry }) => entrySummary(entry) },
    {
      id: "problems",
      title: "Problems",
      width: "28%",
      cell: ({ problems: [first, ...more] }) =>
        first && (
          <span class="status warning" title={[first, ...more].join("\n")}>
            <Icon kind="warning" />
            <span class="shortened">
              {more.length > 0 && `${more.length + 1}: `}
              {first}
            </span>
          </span>
        ),
    },
    {
      id: "changed",
      title: "Changed",
      width: "16%",
      from: "wide",
      compare: (a, b) => (a.entry.ModifyIndex ?? 0) - (b.entry.ModifyIndex ?? 0),
      cell: ({ change }) =>
        change && (
          <span class="soft">
            <Time at={change.AtMillis} />
            {change.Who && `, ${tokenTitle(change.Who)}`}
          </span>
        ),
    },
  ];
  const kinds = Object.keys(ENTRY_KINDS).map((kind) => [kind, rows.filter(({ entry }) => entry.Kind === kind).length]);
  return (
    <>
      <FilterBar label="Filter by name or content" statuses={Object.fromEntries(kinds) as Record<string, number>} />
      <DataTable
        class="config-entries"
        caption="Config entries"
        columns={columns}
        rows={shown}
        rowKey={(row) => row.key}
      />
    </>
  );
}
