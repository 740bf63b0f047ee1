import { useState } from "preact/hooks";

import { JsonEditor } from "../../components/json-editor";
import { jsonProblem } from "../../components/json-text";
import { ask } from "../../core/questions";

interface ValueFieldProps {
  text: string;
  onInput: (text: string) => void;
  isReadOnly?: boolean;
  /** Whether the text is checked as JSON. */
  isJson: boolean;
  onJson: (isJson: boolean) => void;
}

/** The text of a value, with the position of the first error if it is JSON. */
export function ValueField({ text, onInput, isReadOnly, isJson, onJson }: ValueFieldProps) {
  const rows = Math.min(24, Math.max(5, text.split("\n", 24).length + 1));
  return (
    <div class="kv-value">
      <JsonEditor label="Value" text={text} onInput={onInput} isPlain={!isJson} isReadOnly={isReadOnly} rows={rows} />
      <label class="check">
        <input type="checkbox" checked={isJson} onInput={(event) => onJson(event.currentTarget.checked)} /> JSON
      </label>
    </div>
  );
}

/** Whether a text is checked as JSON: as its value was written, unless the user chooses. */
export function useJsonChoice(isJsonValue: boolean): [boolean, (isJson: boolean) => void] {
  const [choice, setChoice] = useState<boolean>();
  return [choice ?? isJsonValue, setChoice];
}

/** Asks before text with an error is saved as JSON. */
export async function mayWrite(text: string, isJson: boolean): Promise<boolean> {
  const problem = isJson ? jsonProblem(text) : undefined;
  if (!problem) return true;
  return ask({
    title: "Save text that is not JSON?",
    text: `Line ${problem.line}, column ${problem.column}: ${problem.text} Programs that read this key may fail.`,
    yes: "Save anyway",
    isDangerous: true,
  });
}
