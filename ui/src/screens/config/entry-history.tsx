import { useState } from "preact/hooks";

import { LoadedData, MissingRightNote } from "../../components/loaded-data";
import { Section } from "../../components/page";
import { url } from "../../core/paths";
import { useResource } from "../../core/resource";
import { useMissingRight } from "../../core/rights";
import { address, linkToPath } from "../../core/router";
import { isHistory } from "../../data/history";
import { RestoreDialog } from "../changes/restore-dialog";
import { VersionList } from "../changes/version-list";
import { entryText, writeRight, type ConfigEntry, type EntryName } from "./config-entry";
import { versionsOfPart, type EntryVersion, type EntryVersions } from "./entry-versions";

/** A part of an entry that is compared and restored on its own, such as one intention. */
export interface EntryPart {
  /** Name of the part, such as `the intention web → db`. */
  subject: string;
  /** Returns the part as text, which is empty if the entry lacks the part. */
  textOf: (entry: ConfigEntry) => string;
  /** Returns the stored entry with the part taken from an earlier version. */
  restored: (stored: ConfigEntry | undefined, earlier: ConfigEntry) => ConfigEntry | undefined;
}

/** Lists the versions of an entry or of a part of it, also after a deletion. Shows nothing if there are none. */
export function EntryHistory({ kind, name, part }: EntryName & { part?: EntryPart }) {
  const history = useResource<EntryVersions>(url`/v1/config/${kind}/${name}?history`, ["config"]);
  const stored = useResource<ConfigEntry>(part && url`/v1/config/${kind}/${name}`, ["config"]).data;
  const [restored, setRestored] = useState<EntryVersion>();
  const needed = writeRight({ kind, name });
  const missing = useMissingRight(needed.right, needed.name);
  const { data, error } = history;
  const textOf = ({ Entry }: EntryVersion) => (Entry ? (part?.textOf ?? entryText)(Entry) : "");
  const all = data && isHistory(data) ? data.Versions : [];
  const versions = part ? versionsOfPart(all, textOf, stored?.CreateIndex) : all;
  if (versions.length === 0 && (!error || error.kind === "not-found")) return null;

  const action = (version: EntryVersion) => {
    const primary = data?.PrimaryDatacenter;
    if (primary)
      return <a href={linkToPath(address.value.path, primary)}>Restore it in the primary datacenter, {primary}</a>;
    if (version.SecretOmitted)
      return <span class="soft">This version cannot be restored, because history stores no secrets.</span>;
    if (missing) return <MissingRightNote missing={missing} />;
    return (
      <button type="button" class="button" onClick={() => setRestored(version)}>
        Restore this version…
      </button>
    );
  };
  const earlier = restored?.Entry;
  return (
    <Section title="History" class="config-history">
      {error?.missing ? (
        <MissingRightNote missing={error.missing} />
      ) : (
        <LoadedData of={history}>
          {() => <VersionList versions={versions} textOf={textOf} action={action} />}
        </LoadedData>
      )}
      {earlier && (
        <RestoreDialog
          entry={{ kind, name }}
          subject={part?.subject}
          wanted={(current) => (part ? part.restored(current, earlier) : earlier)}
          onClose={() => setRestored(undefined)}
        >
          As it was at index {restored.ModifyIndex}.
        </RestoreDialog>
      )}
    </Section>
  );
}
