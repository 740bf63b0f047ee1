import { useId, useMemo, useRef } from "preact/hooks";

import { jsonParts, jsonProblem } from "./json-text";

interface JsonEditorProps {
  label: string;
  text: string;
  onInput: (text: string) => void;
  /** Treats the content as plain text, without highlighting or JSON validation. */
  isPlain?: boolean;
  isReadOnly?: boolean;
  rows?: number;
}

/** Maximum length of text that is highlighted, which keeps typing responsive. */
const HIGHLIGHTED_CHARS_MAX = 50_000;

/**
 * A text area that highlights JSON and shows the position of the first syntax error. Tab moves the focus instead of
 * indenting.
 */
export function JsonEditor({ label, text, onInput, isPlain, isReadOnly, rows = 16 }: JsonEditorProps) {
  const id = useId();
  const field = useRef<HTMLTextAreaElement>(null);
  const backdrop = useRef<HTMLPreElement>(null);
  const isHighlighted = !isPlain && text.length <= HIGHLIGHTED_CHARS_MAX;
  const parts = useMemo(() => (isHighlighted ? jsonParts(text) : []), [text, isHighlighted]);
  const problem = useMemo(() => (isPlain || text === "" ? undefined : jsonProblem(text)), [text, isPlain]);
  const goToProblem = () => {
    if (!problem) return;
    const before = text.split("\n").slice(0, problem.line - 1);
    const start = before.reduce((sum, line) => sum + line.length + 1, 0) + problem.column - 1;
    field.current?.focus();
    field.current?.setSelectionRange(start, start);
  };
  return (
    <div class="field editor">
      <label for={id}>{label}</label>
      <div class={isHighlighted ? "editor-text highlighted" : "editor-text"}>
        {isHighlighted && (
          <pre ref={backdrop} aria-hidden="true">
            {parts.map((part, index) =>
              part.kind === "space" ? (
                part.text
              ) : (
                <span key={index} class={`json-${part.kind}`}>
                  {part.text}
                </span>
              ),
            )}
            {"\n"}
          </pre>
        )}
        <textarea
          ref={field}
          id={id}
          rows={rows}
          value={text}
          readOnly={isReadOnly}
          spellcheck={false}
          autocapitalize="off"
          aria-invalid={problem !== undefined}
          aria-describedby={`${id}-problem`}
          onInput={(event) => onInput(event.currentTarget.value)}
          onScroll={(event) => {
            if (backdrop.current)
              backdrop.current.scrollTo(event.currentTarget.scrollLeft, event.currentTarget.scrollTop);
          }}
        />
      </div>
      <p id={`${id}-problem`} class="bad problem" aria-live="polite">
        {problem && (
          <button type="button" class="plain" onClick={goToProblem}>
            Line {problem.line}, column {problem.column}: {problem.text}
          </button>
        )}
      </p>
    </div>
  );
}
