import { useState } from "preact/hooks";

import { TextField } from "../../components/field";
import { ErrorMessage, MissingRightNote } from "../../components/loaded-data";
import { url, withQuery } from "../../core/paths";
import { useMissingRight } from "../../core/rights";
import { link } from "../../core/router";
import { useWrite } from "../../core/use-write";
import { encodeName, nameText } from "./key-name";
import { notifyWrite, TTL_HINT } from "./key-ttl";
import { useUnsavedEditor } from "./unsaved-editor";
import { mayWrite, useJsonChoice, ValueField } from "./value-field";

/** Form for creating a key. */
export function NewKey({ folder }: { folder: string }) {
  const [label, setLabel] = useState("");
  const [text, setText] = useState("");
  const [typedTtl, setTypedTtl] = useState("");
  const [isJson, setJson] = useJsonChoice(/^\s*[[{]/.test(text));
  const write = useWrite<boolean>();
  const leave = useUnsavedEditor(label + text !== "");
  const name = folder + label;
  const missing = useMissingRight("key:write", nameText(name));
  const problem = nameProblem(label);
  const save = async () => {
    if (!(await mayWrite(text, isJson))) return;
    const ttl = typedTtl.trim();
    const result = await write.run("PUT", withQuery(url`/v1/kv/${encodeName(name)}`, { ttl }), { body: text, cas: 0 });
    if (!result.ok) return;
    notifyWrite(`Saved ${nameText(name)}`, ttl, result.info);
    leave(link`kv/${encodeName(name, "/edit")}`);
  };
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        if (!write.isBusy && !problem) void save();
      }}
    >
      <TextField
        label={folder ? `Name below ${nameText(folder)}` : "Name"}
        value={label}
        onInput={setLabel}
        isRequired
        isFirst
        error={problem}
        hint="A slash makes a folder, as in limits/cart"
      />
      <ValueField text={text} onInput={setText} isJson={isJson} onJson={setJson} />
      <TextField label="TTL" value={typedTtl} onInput={setTypedTtl} placeholder="none" hint={TTL_HINT} />
      {write.error?.kind === "conflict" ? (
        <p role="alert">
          There is already a key <a href={link`kv/${encodeName(name, "/edit")}`}>{nameText(name)}</a>. Nothing was
          written.
        </p>
      ) : (
        write.error && <ErrorMessage error={write.error} />
      )}
      <p class="buttons">
        {missing ? (
          <MissingRightNote missing={missing} />
        ) : (
          <button type="submit" class="button primary" disabled={write.isBusy}>
            Save
          </button>
        )}
        <a class="button" href={link`kv/${encodeName(folder)}`}>
          Cancel
        </a>
      </p>
    </form>
  );
}

/** Returns an error message for a name that could not be read back or that the agent would reject. */
function nameProblem(label: string): string | undefined {
  if (/(^|\/)\.\.?(\/|$)/.test(label)) return "A part of the name cannot be . or ..";
  return /^ | $/.test(label) ? "A name cannot begin or end with a space" : undefined;
}
