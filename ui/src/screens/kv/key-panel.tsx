import { useMemo, useRef, useState } from "preact/hooks";

import { CommandBlock } from "../../components/code";
import { ErrorMessage, LoadedData, MissingRightNote } from "../../components/loaded-data";
import { bytes } from "../../core/format";
import { url, withQuery } from "../../core/paths";
import { ask, notify } from "../../core/questions";
import { usePolling, useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { link } from "../../core/router";
import { useWrite } from "../../core/use-write";
import type { LockSession } from "../sessions/lock-session";
import { useExactFlags } from "./exact-flags";
import { MissingKey } from "./folder";
import { KeyHistorySection, useKeyHistory } from "./key-history";
import { encodeName, folderOf, nameText, shellWord } from "./key-name";
import { notifyWrite, TtlDialog, TtlFact } from "./key-ttl";
import { decodeValue, hexDump, isJsonValue, type KeyHistory, type KeyRecord } from "./key-value";
import { LostRace } from "./lost-race";
import { notifyDeletion, purgeChoice } from "./purge";
import { useUnsavedEditor } from "./unsaved-editor";
import { mayWrite, useJsonChoice, ValueField } from "./value-field";

/** The user's edits to a value. */
interface KeyDraft {
  text: string;
  /** The record that the edit is based on, or `null` if the key had been deleted. */
  base: KeyRecord | null;
  /** Whether the draft has been saved but the key has not been reloaded yet. */
  isSaved?: boolean;
}

/** Shows the value, lock, TTL and history of a key, with actions to change and download it. */
export function KeyPanel({ name }: { name: string }) {
  const found = useResource<KeyRecord[]>(url`/v1/kv/${encodeName(name)}`, ["kv"]);
  const [draft, setDraft] = useState<KeyDraft>();
  const record = found.data?.[0];
  const history = useKeyHistory(name, record?.ModifyIndex ?? 0);
  // A renewal wakes no watcher.
  usePolling(found, record?.TTL !== undefined);
  const reload = () => {
    found.reload();
    history.reload();
  };
  const isMissing = found.error?.kind === "not-found";
  const shown = record ?? (isMissing ? null : undefined);
  return (
    <>
      {/* Keep the editor and its unsaved text open even if the key has been deleted. */}
      {isMissing && (!draft || (draft.isSaved && draft.base)) ? (
        <MissingKey name={name} />
      ) : (
        <LoadedData of={{ ...found, data: shown }}>
          {(record) => (
            <KeyEditor
              name={name}
              record={record}
              history={history.data}
              draft={draft}
              setDraft={setDraft}
              reload={reload}
            />
          )}
        </LoadedData>
      )}
      {shown !== undefined && <KeyHistorySection name={name} history={history} reload={reload} />}
    </>
  );
}

interface KeyEditorProps {
  name: string;
  record: KeyRecord | null;
  history: KeyHistory | undefined;
  draft: KeyDraft | undefined;
  setDraft: (draft: KeyDraft | undefined) => void;
  reload: () => void;
}

function KeyEditor({ name, record, history, draft, setDraft, reload }: KeyEditorProps) {
  const path = url`/v1/kv/${encodeName(name)}`;
  const title = nameText(name);
  const value = useMemo(() => decodeValue(record?.Value ?? null), [record?.Value]);
  const wasJson = useMemo(() => isJsonValue(value.text ?? ""), [value]);
  const [isJson, setJson] = useJsonChoice(wasJson);
  const flags = useExactFlags(path, record);
  const write = useWrite<boolean>();
  const missing = useMissingRight("key:write", title);
  const [isSettingTtl, setSettingTtl] = useState(false);
  // A write without a TTL removes it. Remember the TTL, because the key may expire while it is being edited.
  const ttl = useRef<string | undefined>(undefined);
  if (record) ttl.current = record.TTL;

  const isBehind = draft !== undefined && draft.base?.ModifyIndex !== record?.ModifyIndex;
  const current = draft?.isSaved && isBehind ? undefined : draft;
  const text = current?.text ?? value.text;
  const isChanged = current !== undefined && !current.isSaved && (record === null || current.text !== value.text);
  const leave = useUnsavedEditor(isChanged);

  const save = async () => {
    if (text === undefined || !(await mayWrite(text, isJson))) return;
    const body = text.replaceAll("\n", value.lineEnd);
    const result = await write.run("PUT", withQuery(path, { flags, ttl: ttl.current }), {
      body,
      cas: record?.ModifyIndex ?? 0,
    });
    if (result.ok) {
      setDraft({ text, base: record, isSaved: true });
      notifyWrite(`Saved ${title}`, ttl.current, result.info);
    }
    reload();
  };
  const renew = async () => {
    if ((await write.run("PUT", `${path}?renew`)).ok) notify(`Renewed the TTL of ${title}`);
    reload();
  };
  const remove = async () => {
    const isKept = Boolean(history?.Policy);
    const lock = record?.Session ? " A program holds a lock on it, which ends with the key." : "";
    const purge = purgeChoice("Also purge its history");
    const isYes = await ask({
      title: `Delete ${title}?`,
      text: `${isKept ? "It can be restored from its history." : history ? "It cannot be restored." : "It can be restored only if it has a history."}${lock}`,
      yes: "Delete",
      isDangerous: true,
      ...((isKept || (history?.Versions.length ?? 0) > 1) && { option: purge }),
    });
    if (!isYes) return;
    const result = await write.run("DELETE", purge.isChecked ? `${path}?purge` : path, {
      cas: record?.ModifyIndex ?? 0,
    });
    if (!result.ok) {
      if (result.error.kind === "conflict")
        notify(`${title} was changed in the meantime, so it was not deleted.`, true);
      reload();
      return;
    }
    notifyDeletion(title, purge, result.info);
    setDraft(undefined);
    // Stay on the page of a key that can be restored, because the folder does not list deleted keys.
    if (isKept && !purge.isChecked) reload();
    else leave(link`kv/${encodeName(folderOf(name))}`);
  };
  const download = () => {
    const href = URL.createObjectURL(new Blob([value.bytes]));
    Object.assign(document.createElement("a"), {
      href,
      download: title.split("/").findLast(Boolean) ?? "value",
    }).click();
    setTimeout(() => URL.revokeObjectURL(href), 60_000);
  };

  const lookAgain = () => {
    write.clear();
    reload();
  };
  return (
    <>
      {record && (
        <ul class="facts kv-facts">
          <li>{bytes(value.bytes.length)}</li>
          <li>
            index <b>{record.ModifyIndex}</b>
          </li>
          {flags !== "0" && (
            <li>
              flags <b>{flags}</b>
            </li>
          )}
          {record.TTL && record.ExpiresAt && <TtlFact ttl={record.TTL} expiresAt={record.ExpiresAt} />}
          <LockFact id={record.Session} />
        </ul>
      )}
      {text === undefined ? (
        <ByteView bytes={value.bytes} name={title} />
      ) : (
        <ValueField
          text={text}
          isReadOnly={missing !== undefined}
          onInput={(text) => setDraft({ text, base: isChanged ? current.base : record })}
          isJson={isJson}
          onJson={setJson}
        />
      )}
      {isBehind && isChanged ? (
        <LostRace
          noun="key"
          theirs={record && (value.text ?? hexDump(value.bytes))}
          mine={current.text}
          onKeep={() => setDraft({ text: current.text, base: record })}
          onDiscard={() => (record ? setDraft(undefined) : leave(link`kv/${encodeName(folderOf(name))}`))}
        />
      ) : (
        <>
          {write.error && write.error.kind !== "conflict" && <ErrorMessage error={write.error} onLook={lookAgain} />}
          <p class="buttons">
            {missing ? (
              <MissingRightNote missing={missing} />
            ) : (
              <>
                {text !== undefined && (
                  <button
                    type="button"
                    class="button primary"
                    disabled={!isChanged || write.isBusy || flags === undefined}
                    onClick={() => void save()}
                  >
                    Save
                  </button>
                )}
                {record && (
                  <button type="button" class="button danger" disabled={write.isBusy} onClick={() => void remove()}>
                    Delete
                  </button>
                )}
                {record?.TTL && (
                  <button type="button" class="plain" disabled={write.isBusy} onClick={() => void renew()}>
                    Renew TTL
                  </button>
                )}
                {/* A locked key cannot have a TTL. */}
                {record && !record.Session && (
                  <button type="button" class="plain" disabled={isChanged} onClick={() => setSettingTtl(true)}>
                    {record.TTL ? "Change TTL…" : "Set TTL…"}
                  </button>
                )}
              </>
            )}
            {record && (
              <button type="button" class="plain" onClick={download}>
                Download
              </button>
            )}
          </p>
        </>
      )}
      {isSettingTtl && record && flags !== undefined && (
        <TtlDialog name={name} record={record} flags={flags} reload={reload} onClose={() => setSettingTtl(false)} />
      )}
    </>
  );
}

/** Shows the session that holds the lock on a key. */
function LockFact({ id }: { id: string | undefined }) {
  const session = useResource<LockSession[]>(id && url`/v1/session/info/${id}`, ["sessions"]).data?.[0];
  if (!id) return <li>lock: none</li>;
  return (
    <li>
      locked by{" "}
      <a href={link`sessions/${id}`}>
        <b>{session ? session.Name || session.Node : id.slice(0, 8)}</b>
      </a>
      {session?.Name && ` on ${session.Node}`}
    </li>
  );
}

function ByteView({ bytes: value, name }: { bytes: Uint8Array; name: string }) {
  return (
    <>
      <p>These bytes are not text that can be edited here. To replace them by a file:</p>
      <CommandBlock text={`weft kv put ${shellWord(name)} @FILE`} />
      <pre class="kv-bytes" tabIndex={0} role="region" aria-label="Value as hexadecimal numbers">
        {hexDump(value)}
        {value.length > 4_096 && "\n⋯"}
      </pre>
    </>
  );
}
