import { useMemo, useState } from "preact/hooks";

import { CodeBlock } from "../../components/code";
import { DataTable, type TableColumn } from "../../components/data-table";
import { FilterBar, TextField, useFilter } from "../../components/field";
import { EmptyMessage, ErrorMessage, LoadedData, MissingRightNote } from "../../components/loaded-data";
import { Section } from "../../components/page";
import { read, readPages } from "../../core/api";
import { count, names, short } from "../../core/format";
import { url, withQuery } from "../../core/paths";
import { ask, notify } from "../../core/questions";
import { useResource, type Resource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { address, link, navigate } from "../../core/router";
import { useWrite } from "../../core/use-write";
import { countFolders, encodeName, entriesOf, folderOf, nameText, shellWord, type FolderEntry } from "./key-name";
import { notifyDeletion, purgeChoice } from "./purge";
import { useSmallAnswer } from "./small-answer";

/** Number of rows that a folder shows at first. */
const FIRST_ROWS = 1_000;
/** Number of rows that are loaded for filtering and sorting, which would miss rows on later pages. */
const SEARCHED_ROWS = 100_000;
/** Up to this number of keys, one list of all keys gives the size of each subfolder. */
const LISTED_KEYS_MAX = 10_000;

/** Fetches the names of the first direct children of a folder. */
const useFolder = (folder: string, rows = FIRST_ROWS) =>
  useResource<string[]>(url`/v1/kv/${encodeName(folder)}?keys&separator=/`, ["kv"], {
    rows,
    keepsPrevious: true,
    atMostEveryMillis: rows > FIRST_ROWS ? 5_000 : 1_000,
  });

/** Returns whether the servers support pages, and therefore also counts and history. */
const isPaged = (list: Resource<unknown>) => list.info?.applied.includes("per_page") ?? false;

/** Fetches the response of a path with `?count`. The servers scan the prefix for it, so it is reloaded rarely. */
const useCount = (path: string | false, atMostEveryMillis = 3_000) =>
  useResource<{ Count?: number }>(path || undefined, ["kv"], { atMostEveryMillis }).data?.Count;

/**
 * Media query for windows in which a key opens beside the list, so the focus stays in the list. In narrower windows
 * the key replaces the list.
 */
const WIDE = "(min-width: 900px)";

export function FolderList({ folder, chosen }: { folder: string; chosen: string | undefined }) {
  const [wanted, setWanted] = useState(FIRST_ROWS);
  const isSearching = ["filter", "sort"].some((name) => address.value.query.has(name));
  const rows = isSearching ? Math.max(wanted, SEARCHED_ROWS) : wanted;
  const found = useFolder(folder, rows);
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
          {(entries) => (
            <>
              <EntryTable folder={folder} entries={entries} chosen={chosen} list={found} />
              {found.info?.nextToken && (
                <p class="buttons">
                  <button
                    type="button"
                    class="button"
                    aria-busy={found.isLoading}
                    onClick={() => found.isLoading || setWanted(rows * 2)}
                  >
                    Show more
                  </button>
                </p>
              )}
            </>
          )}
        </LoadedData>
      )}
    </div>
  );
}

interface EntryTableProps {
  folder: string;
  entries: readonly FolderEntry[];
  chosen: string | undefined;
  /** The response that `entries` comes from. */
  list: Resource<unknown>;
}

function EntryTable({ folder, entries, chosen, list }: EntryTableProps) {
  const shown = useFilter(entries, (entry) => entry.label);
  const hasFolders = entries.some((entry) => entry.isFolder);
  const path = url`/v1/kv/${encodeName(folder)}`;
  const isPartial = Boolean(list.info?.nextToken);
  const isFlat = !hasFolders && !isPartial;
  const counted = useCount(isPaged(list) && !isFlat && `${path}?count`);
  const rowCount = useCount(isPartial && `${path}?keys&separator=/&count`);
  const isLarge = counted !== undefined && counted > LISTED_KEYS_MAX;
  const isListed = hasFolders && (!isPaged(list) || (counted !== undefined && !isLarge));
  const all = useSmallAnswer<string[]>(isListed ? `${path}?keys` : undefined, list.at);
  const total = isFlat ? entries.length : (all.data?.length ?? counted);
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
      cell: ({ name, label, isFolder }) => (
        <span class="soft">
          {isFolder && isLarge ? <FolderSize folder={name} /> : counts.has(label) && short(counts.get(label) ?? 0)}
        </span>
      ),
    });
  }
  return (
    <>
      {entries.length > 12 && <FilterBar label="Filter by name" />}
      <p class="soft kv-count">
        {total !== undefined && `${count(total, "key")}${hasFolders ? ", including subfolders" : ""}. `}
        {isPartial &&
          `Only the first ${entries.length.toLocaleString("en")}${rowCount === undefined ? "" : ` of ${rowCount.toLocaleString("en")}`} rows are loaded.`}
      </p>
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

/** Shows the number of keys in a subfolder. The table renders only visible rows, which bounds the requests. */
function FolderSize({ folder }: { folder: string }) {
  const size = useCount(url`/v1/kv/${encodeName(folder)}?count`, 30_000);
  return <>{size !== undefined && short(size)}</>;
}

/** Opens the history of a key by its name, because no list contains deleted keys. */
function DeletedKeyForm({ folder }: { folder: string }) {
  const [label, setLabel] = useState("");
  return (
    <Section title="Deleted keys">
      <form
        onSubmit={(event) => {
          event.preventDefault();
          void navigate(link`kv/${encodeName(folder + label, "/edit")}`);
        }}
      >
        <TextField
          label={folder ? `Key below ${nameText(folder)}` : "Key"}
          value={label}
          onInput={setLabel}
          isRequired
          hint="A deleted key can be restored if history was enabled for it."
        />
        <button type="submit" class="button">
          Show history
        </button>
      </form>
    </Section>
  );
}

/** Shows the actions for a whole folder. */
export function FolderPanel({ folder }: { folder: string }) {
  const found = useFolder(folder);
  return (
    <>
      {found.data !== undefined && found.data.length > 0 && <FolderActions folder={folder} found={found} />}
      {isPaged(found) && <DeletedKeyForm folder={folder} />}
    </>
  );
}

/** Exports or deletes a folder. */
function FolderActions({ folder, found }: { folder: string; found: Resource<string[]> }) {
  const remove = useWrite<boolean>();
  const text = nameText(folder);
  const missing = useMissingRight("key:write", text);
  const deleteAll = async () => {
    const question = await deletionOf(folder);
    const purge = purgeChoice("Also purge their history");
    if (!question || !(await ask({ ...question, ...(isPaged(found) && { option: purge }) }))) return;
    const path = url`/v1/kv/${encodeName(folder)}?recurse`;
    const result = await remove.run("DELETE", purge.isChecked ? `${path}&purge` : path);
    if (!result.ok) return;
    notifyDeletion(text, purge, result.info);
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
    readPages<string>(url`/v1/kv/${encodeName(folder)}?keys`, TYPED_FROM),
    read<string[]>(url`/v1/kv/${encodeName(prefix)}?keys&separator=/`),
  ]);
  if (!below.ok) {
    notify(below.error.text, true);
    return undefined;
  }
  const counted = below.info.nextToken
    ? await read<{ Count: number }>(url`/v1/kv/${encodeName(folder)}?count`)
    : undefined;
  if (counted?.ok === false) {
    notify(counted.error.text, true);
    return undefined;
  }
  const total = counted?.data.Count ?? below.data.length;
  const text = nameText(folder);
  const labels = below.data.slice(0, 3).map((name) => name.slice(text.length) || text);
  const examples = names(total > 3 ? [...labels.slice(0, 2), `${(total - 2).toLocaleString("en")} more`] : labels);
  const outlook = below.info.applied.includes("per_page")
    ? "Only keys with a history can be restored."
    : "They cannot be restored.";
  const stay = similar.ok && prefix !== "" ? similar.data.filter((name) => name !== text) : [];
  return {
    title: `Delete ${count(total, "key")}?`,
    text: `Below ${text}: ${examples}. ${outlook}${stay.length > 0 ? ` Not deleted, though the names are similar: ${names(stay, 5)}.` : ""}`,
    yes: "Delete",
    isDangerous: true,
    ...(total >= TYPED_FROM && { typed: text }),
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
