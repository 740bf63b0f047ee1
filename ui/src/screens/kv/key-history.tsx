import { useEffect, useState } from "preact/hooks";

import { Difference } from "../../components/code";
import { Dialog } from "../../components/dialog";
import { ErrorMessage, LoadedData, MissingRightNote } from "../../components/loaded-data";
import { Section } from "../../components/page";
import { count } from "../../core/format";
import { url, withQuery } from "../../core/paths";
import { ask, notify } from "../../core/questions";
import { useResource, type Resource } from "../../core/resource";
import { link } from "../../core/router";
import { useWrite } from "../../core/use-write";
import { isHistory } from "../../data/history";
import { VersionList } from "../changes/version-list";
import { useExactFlags } from "./exact-flags";
import { encodeName, historyEntryFor, nameText } from "./key-name";
import { notifyWrite } from "./key-ttl";
import { decodeValue, shortDuration, versionText, type KeyHistory, type KeyVersion } from "./key-value";

/** Fetches the history of a key. `index` is the key's modify index, or 0 if the key does not exist. */
export function useKeyHistory(name: string, index: number): Resource<KeyHistory> {
  // The response holds every value, so writes to other keys reload it rarely. A write to this key reloads it at once.
  const history = useResource<KeyHistory>(url`/v1/kv/${encodeName(name)}?history`, ["kv", "config"], {
    atMostEveryMillis: 5_000,
  });
  const data = isHistory(history.data) ? history.data : undefined;
  const isBehind = data !== undefined && data.ModifyIndex !== index;
  useEffect(() => {
    if (isBehind) history.reload();
  }, [index, isBehind]);
  return { ...history, data };
}

interface KeyHistorySectionProps {
  name: string;
  history: Resource<KeyHistory>;
  reload: () => void;
}

/** Lists the versions of a key, or explains how to enable history. */
export function KeyHistorySection({ name, history, reload }: KeyHistorySectionProps) {
  const { data, error, isLoading } = history;
  // Older servers ignore the parameter and return the key, or 404.
  if (!data && !isLoading && (!error || error.kind === "not-found")) return null;
  const policy = data?.Policy;
  return (
    <Section
      title="History"
      class="kv-history"
      aside={
        policy && (
          <a href={link`config/kv-history/${policy.Name}`}>
            Keeps {count(policy.MaxVersions, "version")}
            {policy.MaxAge && ` for ${shortDuration(policy.MaxAge)}`}
          </a>
        )
      }
    >
      {error?.missing ? (
        <MissingRightNote missing={error.missing} />
      ) : (
        <LoadedData of={history}>{(found) => <KeyVersions name={name} history={found} reload={reload} />}</LoadedData>
      )}
    </Section>
  );
}

function KeyVersions({ name, history, reload }: { name: string; history: KeyHistory; reload: () => void }) {
  const [restored, setRestored] = useState<KeyVersion>();
  const write = useWrite<boolean>();
  const { Policy, Versions, ModifyIndex } = history;
  const title = nameText(name);
  const purge = async () => {
    const text = "The key cannot be restored afterwards.";
    if (!(await ask({ title: `Purge the history of ${title}?`, text, yes: "Purge", isDangerous: true }))) return;
    // The index 0 protects a key that was created again in the meantime.
    if ((await write.run("DELETE", url`/v1/kv/${encodeName(name)}?purge`, { cas: 0 })).ok)
      notify(`Purged the history of ${title}`);
    reload();
  };
  const entry = historyEntryFor(name);
  const last = ModifyIndex === 0 ? Versions.find((version) => !version.Deleted) : undefined;
  return (
    <>
      {!Policy && (
        <p class="soft">
          History is off for this key. To keep earlier versions,{" "}
          <a href={link`config/kv-history/${entry.name}?prefix=${entry.prefix}`}>
            write a kv-history entry for {entry.prefix}
          </a>
          .
        </p>
      )}
      {Policy && Versions.length === 0 && <p class="soft">No versions are stored.</p>}
      {Versions.length > (Policy ? 0 : 1) && (
        <VersionList
          versions={Versions}
          textOf={versionText}
          action={(version) => (
            <button type="button" class="button" onClick={() => setRestored(version)}>
              Restore this version…
            </button>
          )}
        />
      )}
      {write.error && <ErrorMessage error={write.error} onLook={write.clear} />}
      {last && (
        <p class="buttons">
          <button type="button" class="button" onClick={() => setRestored(last)}>
            Restore the key…
          </button>
          <button type="button" class="button danger" disabled={write.isBusy} onClick={() => void purge()}>
            Purge history…
          </button>
        </p>
      )}
      {restored && (
        <RestoreKeyDialog
          name={name}
          history={history}
          version={restored}
          reload={reload}
          onClose={() => setRestored(undefined)}
        />
      )}
    </>
  );
}

interface RestoreKeyDialogProps {
  name: string;
  history: KeyHistory;
  version: KeyVersion;
  reload: () => void;
  onClose: () => void;
}

/** Compares a version with the stored key, and writes its value, flags and TTL on confirmation. */
function RestoreKeyDialog({ name, history, version, reload, onClose }: RestoreKeyDialogProps) {
  const path = url`/v1/kv/${encodeName(name)}`;
  const flags = useExactFlags(withQuery(path, { version: version.ModifyIndex }), version);
  const write = useWrite<boolean>();
  const [current] = history.Versions;
  const restore = async () => {
    const body = decodeValue(version.Value).bytes;
    const target = withQuery(path, { flags, ttl: version.TTL });
    const result = await write.run("PUT", target, { body, cas: history.ModifyIndex });
    reload();
    if (!result.ok) return;
    notifyWrite(`Restored ${nameText(name)}`, version.TTL, result.info);
    onClose();
  };
  return (
    <Dialog title={`Restore ${nameText(name)}`} isPanel onClose={onClose}>
      <p class="kv-note">
        This writes the version with index {version.ModifyIndex} again.
        {version.TTL && ` The key then expires in ${shortDuration(version.TTL)}.`}
      </p>
      <Difference before={current ? versionText(current) : ""} after={versionText(version)} />
      {write.error && <ErrorMessage error={write.error} onLook={write.clear} />}
      <p class="buttons">
        <button
          type="button"
          class="button primary"
          disabled={write.isBusy || flags === undefined}
          onClick={() => void restore()}
        >
          Restore
        </button>
        <button type="button" class="button" onClick={onClose}>
          Cancel
        </button>
      </p>
    </Dialog>
  );
}
