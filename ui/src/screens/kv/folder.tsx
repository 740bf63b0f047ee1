import { useMemo } from "preact/hooks";

import { CodeBlock } from "../../components/code";
import { DataTable, type TableColumn } from "../../components/data-table";
import { FilterBar, useFilter } from "../../components/field";
import { EmptyMessage, ErrorMessage, LoadedData, MissingRightNote } from "../../components/loaded-data";
import { Section } from "../../components/page";
import { read } from "../../core/api";
import { count, names, short } from "../../core/format";
import { url, withQuery } from "../../core/paths";
import { ask, notify } from "../../core/questions";
import { useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { address, link, navigate } from "../../core/router";
import { useWrite } from "../../core/use-write";
import { countFolders, encodeName, entriesOf, folderOf, nameText, shellWord, type FolderEntry } from "./key-name";
import { useSmallAnswer } from "./small-answer";

/** Fetches the names of the direct children of a folder. */
const useFolder = (folder: string) =>
  useResource<string[]>(url`/v1/kv/${encodeName(folder)}?keys&separator=/`, ["kv"], { atMostEveryMillis: 1_000 });

/**
 * Media query for windows in which a key opens beside the list, so the focus stays in the list. In narrower windows
 * the key replaces the list.
 */
const WIDE = "(min-width: 900px)";

export function FolderList({ folder, chosen }: { folder: string; chosen: string | undefined }) {
  const found = useFolder(folder);
  const entries = useMemo(() => found.data && entriesOf(folder, found.data), [folder, found.data]);
  const text = nameText(folder);
  const missing = useMissingRight("key:read", text);
  const empty = {
    title: text ? `No keys below ${text}` : "No keys yet",
    command: `weft kv put ${shellWord(`${text || "app/"}color`)} red`,
  };
  const isEmpty = found.error?.kind === "not-found" || entries?.length === 0;
  return (
    <div
      class="kv-list"
      onClickCapture={({ currentTarget }) => currentTarget.toggleAttribute("data-stay", matchMedia(WIDE).matches)}
    >
      {missing && isEmpty ? (
        // The API silently omits keys that the token may not read, so show a permission error instead of an empty
        // list.
        <ErrorMessage error={{ kind: "denied", status: 403, reason: "", text: "", missing }} />
      ) : (
        <LoadedData of={{ ...found, data: entries }} empty={empty}>
          {(entries) => <EntryTable folder={folder} entries={entries} chosen={chosen} at={found.at} />}
        </LoadedData>
      )}
    </div>
  );
}

interface EntryTableProps {
  folder: string;
  entries: readonly FolderEntry[];
  chosen: string | undefined;
  /** Time at which the list was received. */
  at: number;
}

function EntryTable({ folder, entries, chosen, at }: EntryTableProps) {
  const shown = useFilter(entries, (entry) => entry.label);
  const hasFolders = entries.some((entry) => entry.isFolder);
  const all = useSmallAnswer<string[]>(hasFolders ? url`/v1/kv/${encodeName(folder)}?keys` : undefined, at);
  const counts = useMemo(() => countFolders(folder, all.data ?? []), [folder, all.data]);
  // Preserve the filter and sort order when a key is opened.
  const query = Object.fromEntries(address.value.query);
  const columns: TableColumn<FolderEntry>[] = [
    {
      id: "key",
      title: "Name",
      compare: (a, b) => a.label.localeCompare(b.label, "en", { numeric: true }),
      cell: ({ name, label, isFolder }) => (
        <a
          class="kv-name"
          href={isFolder ? link`kv/${encodeName(name)}` : withQuery(link`kv/${encodeName(name, "/edit")}`, query)}
          aria-current={name === chosen ? "true" : undefined}
        >
          {label || <span class="soft">(key of the folder itself)</span>}
        </a>
      ),
    },
  ];
  if (hasFolders) {
    columns.push({
      id: "kind",
      title: "Keys",
      isNumber: true,
      width: "68px",
      compare: (a, b) => Number(b.isFolder) - Number(a.isFolder),
      cell: ({ label }) => <span class="soft">{counts.has(label) && short(counts.get(label) ?? 0)}</span>,
    });
  }
  return (
    <>
      {entries.length > 12 && <FilterBar label="Filter by name" />}
      <DataTable
        caption={`Keys in ${nameText(folder) || "the store"}`}
        columns={columns}
        rows={shown}
        rowKey={(entry) => entry.name}
        rowClass={({ name }) => (name === chosen ? "kv-chosen" : "")}
      />
    </>
  );
}

/** Shows the actions for a whole folder: export and delete. */
export function FolderPanel({ folder }: { folder: string }) {
  const found = useFolder(folder);
  const remove = useWrite<boolean>();
  const text = nameText(folder);
  const missing = useMissingRight("key:write", text);
  if (found.data === undefined || found.data.length === 0) return null;
  const deleteAll = async () => {
    const question = await deletionOf(folder);
    if (!question || !(await ask(question))) return;
    const result = await remove.run("DELETE", url`/v1/kv/${encodeName(folder)}?recurse`);
    if (!result.ok) return;
    notify(`Deleted ${text}`);
    void navigate(link`kv/${encodeName(folderOf(folder))}`);
  };
  return (
    <Section title={text || "All keys"}>
      <p>Choose a key to see its value. This command writes {text ? "the whole folder" : "all of them"} to a file:</p>
      <CodeBlock label="Command" text={`weft kv export ${text && `${shellWord(text)} `}> keys.json`} />
      {remove.error && <ErrorMessage error={remove.error} onLook={found.reload} />}
      {text !== "" && (
        <p class="buttons">
          {missing ? (
            <MissingRightNote missing={missing} />
          ) : (
            <button type="button" class="button danger" disabled={remove.isBusy} onClick={() => void deleteAll()}>
              Delete folder…
            </button>
          )}
        </p>
      )}
    </Section>
  );
}

/** Deleting a folder with at least this many keys requires typing its name. */
const TYPED_FROM = 50;

/**
 * Builds the confirmation prompt for deleting a folder. It shows the number of keys, and similar names that will
 * not be deleted.
 */
async function deletionOf(folder: string) {
  const prefix = folder.slice(0, -1);
  const [below, similar] = await Promise.all([
    read<string[]>(url`/v1/kv/${encodeName(folder)}?keys`),
    read<string[]>(url`/v1/kv/${encodeName(prefix)}?keys&separator=/`),
  ]);
  if (!below.ok) {
    notify(below.error.text, true);
    return undefined;
  }
  const text = nameText(folder);
  const stay = similar.ok && prefix !== "" ? similar.data.filter((name) => name !== text) : [];
  return {
    title: `Delete ${count(below.data.length, "key")}?`,
    text: `Below ${text}: ${names(below.data.map((name) => name.slice(text.length) || text))}. They cannot be restored.${stay.length > 0 ? ` Not deleted, though the names are similar: ${names(stay, 5)}.` : ""}`,
    yes: "Delete",
    isDangerous: true,
    ...(below.data.length >= TYPED_FROM && { typed: text }),
  };
}

/** Shown when a key does not exist. Links to the folder with the same name, if there is one. */
export function MissingKey({ name }: { name: string }) {
  const below = useFolder(`${name}/`);
  const text = nameText(name);
  if (below.data && below.data.length > 0) {
    return (
      <p>
        There is no key {text}, but a folder: <a href={link`kv/${encodeName(`${name}/`)}`}>{text}/</a>
      </p>
    );
  }
  // The API replaces invalid UTF-8 in key lists with U+FFFD, so such a name does not identify the key.
  return text.includes("�") ? (
    <EmptyMessage
      title="The name of this key is not UTF-8"
      text="The API shows � for bytes that are not text. To open the key, write these bytes into the address, such as kv/caf%E9/edit."
    />
  ) : (
    <EmptyMessage title={`There is no key ${text}`} command={`weft kv put ${shellWord(text)} VALUE`} />
  );
}
