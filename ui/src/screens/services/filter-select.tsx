import { useParameter } from "../../core/router";

/** The chosen values of a parameter such as `?kind=in-mesh,service`; none: all rows are shown. */
export const useChosen = (parameter: string) => useParameter(parameter)[0].split(",").filter(Boolean);

interface FilterSelectProps {
  parameter: string;
  /** Such as "All kinds". */
  all: string;
  /** Number of rows by value. */
  counts: Readonly<Record<string, number>>;
  /** Number of all rows; a value that all of them have is left out. */
  total: number;
}

/** A further filter in a `FilterBar`. It is left out while there is nothing to choose. */
export function FilterSelect({ parameter, all, counts, total }: FilterSelectProps) {
  const [value, setValue] = useParameter(parameter);
  const shown = Object.entries(counts).filter(([, count]) => count > 0 && count < total);
  if (shown.length === 0 && value === "") return null;
  return (
    <select aria-label={all} value={value} onInput={(event) => setValue(event.currentTarget.value)}>
      <option value="">{all}</option>
      {/* Bookmarks may have several values, or one that no row has now. */}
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
