import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";

import { copyText } from "../core/clipboard";
import { hasPlaceholder } from "../core/placeholders";
import { lineDifference, withoutDistantLines } from "./line-difference";

/** A button that copies text to the clipboard and shows a confirmation. */
export function CopyButton({ text, label = "Copy" }: { text: string; label?: string }) {
  const [state, setState] = useState("");
  const copy = async (button: HTMLElement) =>
    setState((await copyText(text, button)) ? "Copied" : "Select the text to copy it");
  return (
    <button
      type="button"
      class="plain copy"
      onClick={(event) => void copy(event.currentTarget)}
      onBlur={() => setState("")}
      aria-live="polite"
    >
      {state || label}
    </button>
  );
}

/** Text in a fixed-width font, with a button that copies it. */
export function CodeBlock({ text, label, canCopy = true }: { text: string; label?: string; canCopy?: boolean }) {
  return (
    <div class="code">
      <pre tabIndex={0} role="region" aria-label={label ?? "Code"}>
        {text}
      </pre>
      {canCopy && <CopyButton text={text} />}
    </div>
  );
}

/** Shows a shell command. The copy button is omitted if the command contains a placeholder. */
export function CommandBlock({ text, label = "Command" }: { text: string; label?: string }) {
  return <CodeBlock text={text} label={label} canCopy={!hasPlaceholder(text)} />;
}

/** A list of names and values. Rows without a value are omitted. */
export function ValueList({ values }: { values: Readonly<Record<string, ComponentChildren>> }) {
  const rows = Object.entries(values).filter(([, value]) => value !== undefined && value !== null && value !== "");
  return (
    <dl class="values">
      {rows.map(([name, value]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

const SIGNS = { same: " ", removed: "−", added: "+" };
const WORDS = { same: "", removed: "removed: ", added: "added: " };

/** Shows a line-by-line diff of two texts. */
export function Difference({ before, after }: { before: string; after: string }) {
  if (before === after) return <p class="soft">No difference.</p>;
  const lines = withoutDistantLines(lineDifference(before, after));
  return (
    <pre class="difference" tabIndex={0} role="region" aria-label="Difference">
      {lines.map((line, index) =>
        line ? (
          <span key={index} class={line.kind}>
            <span aria-hidden="true">{SIGNS[line.kind]} </span>
            <span class="hidden">{WORDS[line.kind]}</span>
            {`${line.text}\n`}
          </span>
        ) : (
          <span key={index} class="soft">
            {"  ⋯\n"}
          </span>
        ),
      )}
    </pre>
  );
}

/** Formats a value as indented JSON. Returns an empty string for `null` and `undefined`. */
export function prettyJson(value: unknown): string {
  return value === undefined || value === null ? "" : JSON.stringify(value, null, 2);
}
