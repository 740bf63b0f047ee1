import type { ComponentChildren } from "preact";
import { useId } from "preact/hooks";

import { useParameter } from "../core/router";

interface TextFieldProps {
  label: string;
  value: string;
  onInput: (value: string) => void;
  /** Help text shown below the field. */
  hint?: ComponentChildren;
  /** Error message shown instead of the hint. */
  error?: string;
  type?: "text" | "password";
  placeholder?: string;
  isRequired?: boolean;
  /** Whether the field gets the focus when its dialog opens. */
  isFirst?: boolean;
  /** Autocomplete suggestions. */
  options?: readonly string[];
}

export function TextField({
  label,
  value,
  onInput,
  hint,
  error,
  type = "text",
  placeholder,
  isRequired,
  isFirst,
  options,
}: TextFieldProps) {
  const id = useId();
  const note = error ?? hint;
  return (
    <div class="field">
      <label for={id}>{label}</label>
      <input
        id={id}
        // The JSX types do not allow `list` on a password field, so set it only for text fields.
        {...(type === "text" ? { type, list: options && `${id}-options` } : { type })}
        value={value}
        placeholder={placeholder}
        required={isRequired}
        autofocus={isFirst}
        autocomplete="off"
        spellcheck={false}
        aria-invalid={error !== undefined}
        aria-describedby={note ? `${id}-note` : undefined}
        onInput={(event) => onInput(event.currentTarget.value)}
      />
      {options && (
        <datalist id={`${id}-options`}>
          {options.map((option) => (
            <option key={option} value={option} />
          ))}
        </datalist>
      )}
      {note && (
        <p id={`${id}-note`} class={error ? "bad" : "soft"}>
          {note}
        </p>
      )}
    </div>
  );
}

interface ChoiceOption {
  value: string;
  label: string;
}

/** A labelled drop-down list. */
export function Choice({
  label,
  value,
  options,
  onInput,
}: {
  label: string;
  value: string;
  options: readonly ChoiceOption[];
  onInput: (value: string) => void;
}) {
  const id = useId();
  return (
    <div class="field">
      <label for={id}>{label}</label>
      <select id={id} value={value} onInput={(event) => onInput(event.currentTarget.value)}>
        {options.map((option) => (
          <option key={option.value} value={option.value} selected={option.value === value}>
            {option.label}
          </option>
        ))}
      </select>
    </div>
  );
}

interface FilterBarProps {
  /** Label and placeholder of the search field, such as "Filter services". */
  label: string;
  /** Number of rows for each value of the `status` URL parameter, such as `critical`. */
  statuses?: Readonly<Record<string, number>>;
  children?: ComponentChildren;
}

/** Controls that filter a list by text and status. The values are stored in the URL as `?filter=` and `?status=`. */
export function FilterBar({ label, statuses = {}, children }: FilterBarProps) {
  const [filter, setFilter] = useParameter("filter");
  const [status, setStatus] = useParameter("status");
  const chosen = status.split(",").filter(Boolean);
  const toggle = (name: string) =>
    setStatus((chosen.includes(name) ? chosen.filter((other) => other !== name) : [...chosen, name]).join(","));
  const shown = Object.entries(statuses).filter(([name, count]) => count > 0 || chosen.includes(name));
  return (
    <div class="filter" role="search" aria-label={label}>
      <input
        type="search"
        aria-label={label}
        placeholder={label}
        value={filter}
        spellcheck={false}
        onInput={(event) => setFilter(event.currentTarget.value)}
      />
      {(shown.length > 1 || chosen.length > 0) &&
        shown.map(([name, count]) => (
          <button
            key={name}
            type="button"
            class="toggle"
            aria-pressed={chosen.includes(name)}
            onClick={() => toggle(name)}
          >
            {name} <span class="soft">{count}</span>
          </button>
        ))}
      {children}
    </div>
  );
}

/**
 * Returns the rows that match the URL parameters `filter` and `status`. Every word of `filter` must occur in the
 * row's text.
 */
export function useFilter<Row>(
  rows: readonly Row[],
  textOf: (row: Row) => string,
  statusOf?: (row: Row) => string,
): Row[] {
  const [filter] = useParameter("filter");
  const [status] = useParameter("status");
  const words = filter.toLowerCase().split(/\s+/).filter(Boolean);
  const statuses = status.split(",").filter(Boolean);
  return rows.filter((row) => {
    if (statuses.length > 0 && statusOf && !statuses.includes(statusOf(row))) return false;
    if (words.length === 0) return true;
    const text = textOf(row).toLowerCase();
    return words.every((word) => text.includes(word));
  });
}
