import { useRef } from "preact/hooks";

import { CodeBlock } from "../../components/code";
import { JsonEditor } from "../../components/json-editor";
import type { RulesProblem } from "./acl-record";

interface RulesFieldProps {
  text: string;
  onInput: (text: string) => void;
  isReadOnly: boolean;
  /** The error that the agent reported for the rules. */
  problem: RulesProblem | undefined;
}

const EXAMPLES = `service "web" { policy = "write" }
key_prefix "apps/" { policy = "read" }
key_glob "apps/*/secrets/**" { policy = "deny" }
node_glob "*.db.example.com" { policy = "read" }
service_glob "*-admin" { policy = "deny" }`;

/** Editor for the rules of a policy, with a link to the line of the first error. */
export function RulesField({ text, onInput, isReadOnly, problem }: RulesFieldProps) {
  const frame = useRef<HTMLDivElement>(null);
  const goToProblem = ({ line }: RulesProblem) => {
    const lines = text.split("\n");
    const start = lines.slice(0, line - 1).join("\n").length + (line > 1 ? 1 : 0);
    const field = frame.current?.querySelector("textarea");
    field?.focus();
    field?.setSelectionRange(start, start + (lines[line - 1]?.length ?? 0));
  };
  return (
    <div ref={frame} class="acl-rules">
      <JsonEditor
        label="Rules"
        text={text}
        onInput={onInput}
        isPlain
        isReadOnly={isReadOnly}
        rows={Math.min(24, Math.max(10, text.split("\n").length + 1))}
      />
      {problem && (
        <p class="bad" role="alert">
          <button type="button" class="plain" onClick={() => goToProblem(problem)}>
            Line {problem.line}
          </button>
          , column {problem.column}: {problem.text}
        </p>
      )}
      {!isReadOnly && (
        <details class="acl-help">
          <summary>Names, prefixes and patterns</summary>
          <CodeBlock label="Examples" text={EXAMPLES} />
          <p class="soft">
            Only <code>key_glob</code>, <code>node_glob</code> and <code>service_glob</code> take patterns.{" "}
            <code>*</code> matches within one segment, and a final <code>**</code> matches the rest. A matching pattern
            that denies always wins.
          </p>
        </details>
      )}
    </div>
  );
}
