import type { ComponentChildren } from "preact";
import { useRef } from "preact/hooks";

import { useParameter } from "../core/router";
import { useVisibleRows } from "./visible-rows";

export interface TableColumn<Row> {
  /** Identifies the column in the URL, as in `?sort=rate:desc`. */
  id: string;
  title: ComponentChildren;
  cell: (row: Row) => ComponentChildren;
  /** Comparator for ascending order. The column is sortable only if this is set. */
  compare?: (a: Row, b: Row) => number;
  /** Whether the column is numeric, and therefore right-aligned. */
  isNumber?: boolean;
  /** Minimum window width at which the column is shown: `medium` is 720 pixels and `wide` is 1080. */
  from?: "medium" | "wide";
  /**
   * CSS width, such as `40%`. By default, numeric columns are 96 pixels wide and other columns share the remaining
   * space.
   */
  width?: string;
}

interface DataTableProps<Row> {
  /** Describes the table for screen readers. */
  caption: string;
  columns: readonly TableColumn<Row>[];
  rows: readonly Row[];
  rowKey: (row: Row) => string;
  /**
   * Default sort order, such as `name` or `rate:desc`. If neither this nor the URL sets an order, rows are not
   * sorted.
   */
  sort?: string;
  /** Name of the URL parameter for the sort order. Set it if a page has several tables. */
  sortParameter?: string;
  rowClass?: (row: Row) => string;
  /** Called with the row that is hovered or focused, and with `undefined` when the pointer leaves the table. */
  onPoint?: (row: Row | undefined) => void;
  class?: string;
}

/**
 * A sortable table that renders only the visible rows of long lists. The first column is the row header. Rows are
 * not reordered while the table is hovered or focused.
 */
export function DataTable<Row>(props: DataTableProps<Row>) {
  const { columns, rowKey } = props;
  const [sort, setSort] = useParameter(props.sortParameter ?? "sort", props.sort ?? "");
  const body = useRef<HTMLTableSectionElement>(null);
  const rows = useStillRows(sorted(props.rows, columns, sort), rowKey);
  const { first, last, height } = useVisibleRows(body, rows.current.length);
  const [sortedBy, direction] = parseSort(sort);
  const isLong = last - first < rows.current.length;

  const heading = (column: TableColumn<Row>) => {
    const isSorted = column.compare !== undefined && column.id.toLowerCase() === sortedBy;
    const next = isSorted && direction > 0 ? `${column.id}:desc` : `${column.id}:asc`;
    return (
      <th
        key={column.id}
        scope="col"
        style={{ width: column.width ?? (column.isNumber ? "96px" : undefined) }}
        class={cellClass(column)}
        aria-sort={isSorted ? (direction > 0 ? "ascending" : "descending") : undefined}
      >
        {column.compare ? (
          <button type="button" class="sort" onClick={() => setSort(next)}>
            {column.title}
            <span aria-hidden="true">{isSorted ? (direction > 0 ? " ↑" : " ↓") : ""}</span>
          </button>
        ) : (
          column.title
        )}
      </th>
    );
  };
  return (
    <table
      class={`${props.class ?? ""} ${isLong ? "long" : ""}`}
      aria-rowcount={isLong ? rows.current.length + 1 : undefined}
    >
      <caption class="hidden">{props.caption}</caption>
      <thead>
        <tr>{columns.map(heading)}</tr>
      </thead>
      <tbody
        ref={body}
        {...rows.handlers}
        onPointerLeave={() => (rows.handlers.onPointerLeave(), props.onPoint?.(undefined))}
      >
        <Gap height={first * height} />
        {rows.current.slice(first, last).map((row, index) => (
          <tr
            key={rowKey(row)}
            class={props.rowClass?.(row)}
            aria-rowindex={isLong ? first + index + 2 : undefined}
            onPointerEnter={props.onPoint && (() => props.onPoint?.(row))}
            onFocusCapture={props.onPoint && (() => props.onPoint?.(row))}
          >
            {columns.map((column, position) =>
              position === 0 ? (
                <th key={column.id} scope="row" class={cellClass(column)}>
                  {column.cell(row)}
                </th>
              ) : (
                <td key={column.id} class={cellClass(column)}>
                  {column.cell(row)}
                </td>
              ),
            )}
          </tr>
        ))}
        <Gap height={(rows.current.length - last) * height} />
      </tbody>
    </table>
  );
}

/**
 * A spacer for rows that are not rendered. It has a single cell, because more cells would create extra columns when
 * some columns are hidden.
 */
function Gap({ height }: { height: number }) {
  return height > 0 ? (
    <tr aria-hidden="true" class="gap-row">
      <td style={{ height: `${height}px` }} />
    </tr>
  ) : null;
}

function cellClass<Row>(column: TableColumn<Row>): string {
  return [`column-${column.id}`, column.isNumber ? "number" : "", column.from ? `from-${column.from}` : ""]
    .join(" ")
    .trim();
}

/** Parses a sort order such as `name:desc`. Also accepts Consul's capitalized form, such as `Name:asc`. */
function parseSort(sort: string): [column: string, direction: 1 | -1] {
  const [column = "", direction] = sort.split(":");
  return [column.toLowerCase(), direction === "desc" ? -1 : 1];
}

function sorted<Row>(rows: readonly Row[], columns: readonly TableColumn<Row>[], sort: string): readonly Row[] {
  const [name, direction] = parseSort(sort);
  const compare = columns.find((column) => column.id.toLowerCase() === name)?.compare;
  return compare ? [...rows].sort((a, b) => direction * compare(a, b)) : rows;
}

/** Freezes the row order while the table is hovered or focused. New rows are appended. */
function useStillRows<Row>(rows: readonly Row[], rowKey: (row: Row) => string) {
  const places = useRef<Map<string, number> | undefined>(undefined);
  const latest = useRef(rows);
  const held = places.current;
  const placeOf = (row: Row) => held?.get(rowKey(row)) ?? Number.MAX_SAFE_INTEGER;
  const current = held ? [...rows].sort((a, b) => placeOf(a) - placeOf(b)) : rows;
  latest.current = current;
  const hold = () => (places.current ??= new Map(latest.current.map((row, index) => [rowKey(row), index])));
  const release = () => (places.current = undefined);
  return { current, handlers: { onPointerEnter: hold, onPointerLeave: release, onFocusIn: hold, onFocusOut: release } };
}
