import { useState } from "preact/hooks";

import { Dialog } from "../../components/dialog";
import { TextField } from "../../components/field";
import { ErrorMessage, LoadedData, MissingRightNote } from "../../components/loaded-data";
import { read } from "../../core/api";
import type { ApiError } from "../../core/api-error";
import { datacenter } from "../../core/datacenter";
import { count, names } from "../../core/format";
import { url } from "../../core/paths";
import { notify } from "../../core/questions";
import { useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { linkToPath, namespace, navigate } from "../../core/router";
import { DEFAULT_NAMESPACE } from "../../core/service-name";
import { useWrite } from "../../core/use-write";
import type { ConfigEntry } from "../config/config-entry";
import { ProblemList } from "../config/plan-view";
import { metaOf, type MetaRow, type NamespaceRecord } from "./namespace-record";

const CHANGED: ApiError = {
  kind: "conflict",
  status: 409,
  reason: "",
  text: "Nothing was saved. Looking again replaces your input with the stored values.",
};

const ownerWarning = (record: NamespaceRecord | undefined): string[] =>
  record?.Meta?.["external-source"] === "kubernetes"
    ? [
        "The Kubernetes controller manages this namespace. It recognizes the namespace by its metadata, and creates it again if pods need it.",
      ]
    : [];

/** Edits the description and metadata of a namespace, or creates a namespace if there is no `record`. */
export function EditNamespace({ record, onClose }: { record: NamespaceRecord | undefined; onClose: () => void }) {
  const [base, setBase] = useState(record);
  const [edits, setEdits] = useState<{ name?: string; description?: string; rows?: readonly MetaRow[] }>({});
  const { name = base?.Name ?? "", description = base?.Description ?? "" } = edits;
  const rows = edits.rows ?? Object.entries(base?.Meta ?? {});
  const shownRows: readonly MetaRow[] = rows.at(-1)?.join("") === "" ? rows : [...rows, ["", ""]];
  const write = useWrite<NamespaceRecord>();
  const [check, setCheck] = useState<{ isBusy?: boolean; error?: ApiError; latest?: NamespaceRecord }>({});
  const meta = metaOf(rows);
  const isNameValid = /^[a-z\d-]{1,63}$/i.test(name);
  const maySave = isNameValid && typeof meta === "object" && !write.isBusy && !check.isBusy;

  const save = async () => {
    const path = base ? url`/v1/namespace/${name}` : "/v1/namespace";
    if (base) {
      // The API has no check-and-set for namespaces, and an update would create a deleted namespace again.
      setCheck({ isBusy: true });
      const latest = await read<NamespaceRecord>(path);
      const isCurrent = latest.ok && latest.data.ModifyIndex === base.ModifyIndex;
      setCheck(isCurrent ? {} : latest.ok ? { error: CHANGED, latest: latest.data } : { error: latest.error });
      if (!isCurrent) return;
    }
    const body = { ...base, Hosts: undefined, Name: name, Description: description, Meta: meta };
    const result = await write.run("PUT", path, { body });
    if (!result.ok) return;
    notify(`${base ? "Saved" : "Created"} the namespace ${result.data.Name}.`);
    onClose();
  };
  const showLatest = () => {
    setBase(check.latest);
    setEdits({});
    setCheck({});
  };
  return (
    <Dialog title={base ? `Edit ${name}` : "New namespace"} onClose={onClose}>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          if (maySave) void save();
        }}
      >
        <ProblemList problems={ownerWarning(base)} />
        {!base && (
          <TextField
            label="Name"
            value={name}
            onInput={(name) => {
              setEdits({ ...edits, name });
              write.clear();
            }}
            isFirst
            hint="It cannot be changed later."
            error={name === "" || isNameValid ? undefined : "Use 1 to 63 letters, digits and hyphens."}
          />
        )}
        <TextField
          label="Description"
          value={description}
          onInput={(description) => setEdits({ ...edits, description })}
        />
        <fieldset class="namespaces-meta field">
          <legend>Metadata</legend>
          {shownRows.map(([key, value], place) =>
            ["Key", "Value"].map((label, column) => (
              <input
                key={`${label} ${place}`}
                aria-label={`${label} ${place + 1}`}
                placeholder={label}
                value={column === 0 ? key : value}
                spellcheck={false}
                onInput={({ currentTarget: { value: text } }) =>
                  setEdits({ ...edits, rows: shownRows.with(place, column === 0 ? [text, value] : [key, text]) })
                }
              />
            )),
          )}
        </fieldset>
        {typeof meta === "string" ? <p class="bad">{meta}</p> : <p class="soft">To remove a row, clear both fields.</p>}
        {check.error && <ErrorMessage error={check.error} onLook={showLatest} />}
        {write.error && <ErrorMessage error={write.error} onLook={onClose} />}
        <p class="buttons">
          <button type="submit" class="button primary" disabled={!maySave}>
            {base ? "Save" : "Create"}
          </button>
          <button type="button" class="button" onClick={onClose}>
            Cancel
          </button>
        </p>
      </form>
    </Dialog>
  );
}

/** Maximum number of config entries to list. The rest are shown as a count. */
const ENTRIES_MAX = 20;

/** Lists the contents of a namespace, and deletes it on confirmation. */
export function DeleteNamespace({ record, onClose }: { record: NamespaceRecord; onClose: () => void }) {
  const { Name, Hosts = [] } = record;
  const services = useResource<Record<string, unknown>>(url`/v1/catalog/services?ns=${Name}`, ["services"]);
  const stored = useResource<ConfigEntry[]>(url`/v1/config/?ns=${Name}`, ["config"]);
  const serviceNames = Object.keys(services.data ?? {});
  // The list can include entries of the whole mesh, which belong to `default`.
  const entries = stored.data?.filter((entry) => entry.Namespace === Name) ?? [];
  const needsForce = entries.length > 0;
  const missing = useMissingRight("intention:write", `${Name}/*`);
  const [typed, setTyped] = useState("");
  const write = useWrite<unknown>();
  const mayDelete = stored.data && serviceNames.length === 0 && (!needsForce || typed === Name) && !write.isBusy;
  const remove = async () => {
    // Without listed entries, omit `force`, so that the servers refuse if an entry was added or is hidden.
    if (!(await write.run("DELETE", url`/v1/namespace/${Name}` + (needsForce ? "?force" : ""))).ok) return;
    notify(`Deleted the namespace ${Name}.`);
    onClose();
    if (namespace.value === Name) void navigate(linkToPath("namespaces", datacenter, DEFAULT_NAMESPACE));
  };
  return (
    <Dialog title={`Delete the namespace ${Name}?`} onClose={onClose}>
      <ProblemList problems={ownerWarning(record)} />
      {serviceNames.length > 0 ? (
        <p class="namespaces-in-use">
          It cannot be deleted while it has instances. Stop or deregister the instances of{" "}
          <a href={linkToPath("services", datacenter, Name)}>{names(serviceNames, 6)}</a> first.
        </p>
      ) : (
        <LoadedData of={stored}>
          {() => (
            <>
              <p>
                This deletes the namespace
                {Hosts.length > 0 && `, its grants to ${names(Hosts, 6)},`}
                {needsForce
                  ? ` and all its config entries and intentions${stored.info?.isFiltered ? ", even those that your token may not read" : ""}:`
                  : " with its description and metadata. It contains no config entries that your token may read."}
              </p>
              <ul class="namespaces-entries">
                {entries.slice(0, ENTRIES_MAX).map((entry) => (
                  <li key={`${entry.Kind} ${entry.Name}`}>
                    {entry.Kind} {entry.Name}
                  </li>
                ))}
                {entries.length > ENTRIES_MAX && (
                  <li>and {count(entries.length - ENTRIES_MAX, "more entry", "more entries")}</li>
                )}
              </ul>
              {needsForce && <TextField label={`Type ${Name} to confirm`} value={typed} onInput={setTyped} />}
            </>
          )}
        </LoadedData>
      )}
      {write.error && <ErrorMessage error={write.error} onLook={onClose} />}
      <p class="buttons">
        {needsForce && missing ? (
          <MissingRightNote missing={missing} />
        ) : (
          <button type="button" class="button danger" disabled={!mayDelete} onClick={() => void remove()}>
            Delete
          </button>
        )}
        <button type="button" class="button" autofocus onClick={onClose}>
          Cancel
        </button>
      </p>
    </Dialog>
  );
}
