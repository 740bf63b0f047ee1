import { DataTable } from "../../components/data-table";
import { names } from "../../core/format";
import { link } from "../../core/router";
import type { InstanceRow } from "./health";

/** Lists the tags of a service and the instances that have each tag. */
export function TagTable({ name, rows }: { name: string; rows: readonly InstanceRow[] }) {
  const tags = [...new Set(rows.flatMap((row) => row.service.Tags))];
  const having = (tag: string) => rows.filter((row) => row.service.Tags.includes(tag));
  return (
    <DataTable
      caption="Tags"
      rows={tags}
      rowKey={(tag) => tag}
      sort="tag:asc"
      columns={[
        {
          id: "tag",
          title: "Tag",
          width: "30%",
          compare: (a, b) => a.localeCompare(b),
          cell: (tag) => <a href={link`services/${name}/instances?filter=${tag}`}>{tag}</a>,
        },
        {
          id: "count",
          title: "Instances",
          isNumber: true,
          compare: (a, b) => having(a).length - having(b).length,
          cell: (tag) => having(tag).length,
        },
        {
          id: "instances",
          title: "Names",
          from: "medium",
          cell: (tag) => (
            <span class="soft">
              {names(
                having(tag).map((row) => row.service.ID),
                4,
              )}
            </span>
          ),
        },
      ]}
    />
  );
}
