import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";

import { TextField } from "../../components/field";
import { ErrorMessage } from "../../components/loaded-data";
import { read } from "../../core/api";
import { url } from "../../core/paths";
import { notify } from "../../core/questions";
import { useWrite } from "../../core/use-write";
import {
  editableValues,
  fieldsOf,
  updateBetween,
  valuesOf,
  withUpdate,
  type InstanceFields,
  type LocalInstance,
} from "./instance-update";

interface InstanceFormProps {
  id: string;
  instance: LocalInstance;
  onSaved: () => void;
  onClose: () => void;
}

/** Edits the tags, metadata and weights of an instance at this agent. Sends only the differences. */
export function InstanceForm({ id, instance, onSaved, onClose }: InstanceFormProps) {
  const [base, setBase] = useState(instance);
  const [fields, setFields] = useState(() => fieldsOf(editableValues(instance)));
  const write = useWrite<LocalInstance>();
  const edit = (change: Partial<InstanceFields>) => setFields({ ...fields, ...change });
  const values = valuesOf(fields);
  const update = typeof values === "string" ? {} : updateBetween(editableValues(base), values);
  const maySave = Object.keys(update).length > 0 && !write.isBusy;
  const inherited = base.Sources?.Inherited;
  const noteOn = (field: string) =>
    inherited?.Fields.includes(field) && `They follow ${inherited.ServiceID}. Change them there.`;

  const save = async () => {
    const result = await write.run("PUT", url`/v1/agent/service/update/${id}`, { body: update, cas: base.ContentHash });
    if (!result.ok) return;
    notify(`Updated ${id}`);
    onSaved();
    onClose();
  };
  /** Loads the current values after a concurrent change, and applies the user's edits to them. */
  const lookAgain = async () => {
    const latest = await read<LocalInstance>(url`/v1/agent/service/${id}?sources`);
    if (!latest.ok) {
      notify(latest.error.text, true);
      return;
    }
    setBase(latest.data);
    setFields(fieldsOf(withUpdate(editableValues(latest.data), update)));
    write.clear();
  };
  return (
    <form
      onSubmit={(event) => {
        event.preventDefault();
        if (maySave) void save();
      }}
    >
      <p class="soft">Checks, sessions and connections are not affected. The changes survive reloads and restarts.</p>
      <FieldGroup
        title="Tags"
        note={base.EnableTagOverride ? "The catalog owns them, because EnableTagOverride is set." : noteOn("Tags")}
      >
        <TextRows
          noun="tag"
          labels={["Tag"]}
          rows={fields.tags.map((tag) => [tag])}
          onChange={(rows) => edit({ tags: rows.flat() })}
        />
      </FieldGroup>
      <FieldGroup title="Metadata" note={noteOn("Meta")}>
        <TextRows
          noun="metadata"
          labels={["Key", "Value"]}
          rows={fields.meta}
          onChange={(rows) => edit({ meta: rows.map(([key = "", value = ""]) => [key, value]) })}
        />
      </FieldGroup>
      <FieldGroup title="Weights" note={noteOn("Weights")}>
        <div class="service-row">
          <TextField label="While passing" value={fields.passing} onInput={(passing) => edit({ passing })} />
          <TextField label="With warnings" value={fields.warning} onInput={(warning) => edit({ warning })} />
        </div>
      </FieldGroup>
      {typeof values === "string" && (
        <p class="bad" role="alert">
          {values}
        </p>
      )}
      {write.error && <ErrorMessage error={write.error} onLook={() => void lookAgain()} />}
      <p class="buttons">
        <button type="submit" class="button primary" disabled={!maySave}>
          Save
        </button>
        <button type="button" class="button" onClick={onClose}>
          Cancel
        </button>
      </p>
    </form>
  );
}

interface FieldGroupProps {
  title: string;
  /** The reason why the fields cannot be edited. It is shown instead of them. */
  note: string | false | undefined;
  children: ComponentChildren;
}

function FieldGroup({ title, note, children }: FieldGroupProps) {
  return (
    <fieldset class="service-fields">
      <legend>{title}</legend>
      {note ? <p class="soft">{note}</p> : children}
    </fieldset>
  );
}

interface TextRowsProps {
  noun: string;
  /** Label of each column. */
  labels: readonly string[];
  rows: readonly (readonly string[])[];
  onChange: (rows: (readonly string[])[]) => void;
}

/** Edits a list with one row of fields for each item. The last row is always blank, for a new item. */
function TextRows({ noun, labels, rows, onChange }: TextRowsProps) {
  const shown = rows.at(-1)?.join("") === "" ? rows : [...rows, labels.map(() => "")];
  return shown.map((row, place) => (
    <div key={place} class="service-row">
      {labels.map((label, column) => (
        <input
          key={label}
          aria-label={`${label} ${place + 1}`}
          placeholder={label}
          value={row[column]}
          autocomplete="off"
          spellcheck={false}
          onInput={(event) => onChange(shown.with(place, row.with(column, event.currentTarget.value)))}
        />
      ))}
      <button
        type="button"
        class="plain"
        aria-label={`Remove ${noun} ${row[0] ?? ""}`}
        disabled={place === shown.length - 1}
        onClick={() => onChange(shown.toSpliced(place, 1))}
      >
        ✕
      </button>
    </div>
  ));
}
