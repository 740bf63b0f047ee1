import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";

import { Difference } from "../../components/code";
import { clock, count, moment } from "../../core/format";
import { useParameter } from "../../core/router";
import { authorOf, type RecordVersion } from "../../data/history";

interface VersionListProps<Version> {
  /** Newest first. The first version is the current state. */
  versions: readonly Version[];
  /** Returns the text of a version for the diff, which is empty for a deletion. */
  textOf: (version: Version) => string;
  /** Renders the restore button of an earlier version, or the reason why there is none. */
  action: (version: Version) => ComponentChildren;
}

/** Number of versions that are listed until the user asks for all. */
const FIRST = 10;

/** Lists versions with their time and author. The open version shows what it changed. */
export function VersionList<Version extends RecordVersion>({ versions, textOf, action }: VersionListProps<Version>) {
  const [open, setOpen] = useParameter("version");
  const [showsAll, setShowsAll] = useState(false);
  const openPlace = versions.findIndex((version) => String(version.ModifyIndex) === open);
  const shown = showsAll || openPlace >= FIRST ? versions : versions.slice(0, FIRST);
  return (
    <>
      <ol class="change-versions">
        {shown.map((version, place) => {
          const { ModifyIndex, ModifyTime, Deleted } = version;
          const older = versions[place + 1];
          const isOpen = place === openPlace;
          return (
            <li key={ModifyIndex}>
              <button type="button" aria-expanded={isOpen} onClick={() => setOpen(isOpen ? "" : String(ModifyIndex))}>
                {ModifyTime ? <VersionTime at={ModifyTime} /> : <span class="soft">time unknown</span>}
                <span>{ModifyTime && version.mayBeOlder ? "or earlier" : authorOf(version)}</span>
                <span class="soft">
                  {(Deleted || place === 0) && <b>{Deleted ? "deleted" : "current"}, </b>}index {ModifyIndex}
                </span>
              </button>
              {isOpen && (
                <div>
                  <p class="soft">
                    {older ? `Changes since index ${older.ModifyIndex}:` : "The oldest stored version:"}
                  </p>
                  <Difference before={older ? textOf(older) : ""} after={textOf(version)} />
                  {place > 0 && !Deleted && <p class="buttons">{action(version)}</p>}
                </div>
              )}
            </li>
          );
        })}
      </ol>
      {shown.length < versions.length && (
        <button type="button" class="plain" onClick={() => setShowsAll(true)}>
          Show {count(versions.length - shown.length, "older version")}
        </button>
      )}
    </>
  );
}

/** Shows a time with seconds, because versions often follow each other within a minute. */
function VersionTime({ at }: { at: string }) {
  const millis = Date.parse(at);
  return (
    <time dateTime={at} title={new Date(millis).toLocaleString("en-GB")}>
      {moment(millis).replace(clock(millis), clock(millis, true))}
    </time>
  );
}
