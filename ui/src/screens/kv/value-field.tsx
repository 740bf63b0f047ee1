import { useState } from "preact/hooks";

import { JsonEditor } from "../../components/json-editor";
import { jsonProblem } from "../../components/json-text";
import { ask } from "../../core/questions";

interface ValueFieldProps {
  text: string;
  onInput: (text: string) => void;
  isReadOnly?: boolean;
  /** Whether the text is validated as JSON. */
  isJson: boolean;
  onJson: (isJson: boolean) => void;
}

/** Editor for a KV value. In JSON mode, it shows the position of the first syntax error. */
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

/** Holds the state of the JSON checkbox. It follows `isJsonValue` until the user changes it. */
export function useJsonChoice(isJsonValue: boolean): [boolean, (isJson: boolean) => void] {
  const [choice, setChoice] = useState<boolean>();
  return [choice ?? isJsonValue, setChoice];
}

/** Prompts for confirmation if `isJson` is set and the text is invalid JSON. Returns whether to save. */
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
