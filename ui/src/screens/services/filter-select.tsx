import { useParameter } from "../../core/router";

/** Returns the comma-separated values of a parameter such as `?kind=in-mesh,service`. An empty list means no filter. */
export const useChosen = (parameter: string) => useParameter(parameter)[0].split(",").filter(Boolean);

interface FilterSelectProps {
  parameter: string;
  /** Label of the option that disables the filter, such as "All kinds". */
  all: string;
  /** Number of rows by value. */
  counts: Readonly<Record<string, number>>;
  /** Total number of rows. A value that matches every row is not offered. */
  total: number;
}

/** A dropdown filter for a `FilterBar`. It is hidden when there is nothing to select. */
export function FilterSelect({ parameter, all, counts, total }: FilterSelectProps) {
  const [value, setValue] = useParameter(parameter);
  const shown = Object.entries(counts).filter(([, count]) => count > 0 && count < total);
  if (shown.length === 0 && value === "") return null;
  return (
    <select aria-label={all} value={value} onInput={(event) => setValue(event.currentTarget.value)}>
      <option value="">{all}</option>
      {/* A bookmarked URL may contain several values, or a value that no row currently has. */}
      {value !== "" && !counts[value] && (
        <option value={value}>{value.replaceAll("-", " ").replaceAll(",", ", ")}</option>
      )}
      {shown.map(([name, count]) => (
        <option key={name} value={name}>
          {name.replaceAll("-", " ")} ({count})
        </option>
      ))}
    </select>
  );
}
