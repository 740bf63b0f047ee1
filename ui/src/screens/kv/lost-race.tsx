import { Difference } from "../../components/code";

interface LostRaceProps {
  /** Name of the record type, such as "key". */
  noun: string;
  /** The currently stored version, or `null` if the record was deleted. */
  theirs: string | null;
  mine: string;
  onKeep: () => void;
  onDiscard: () => void;
}

/** Shown when a record changed while the user was editing it. Displays a diff and lets the user choose a version. */
export function LostRace({ noun, theirs, mine, onKeep, onDiscard }: LostRaceProps) {
  const isDeleted = theirs === null;
  return (
    <div class="message lost-race" role="alert">
      <h2>
        This {noun} was {isDeleted ? "deleted" : "changed"} in the meantime
      </h2>
      <p>Your changes are not saved yet.{!isDeleted && " Saving it now would change this:"}</p>
      {!isDeleted && <Difference before={theirs} after={mine} />}
      <p class="buttons">
        <button type="button" class="button" onClick={onKeep}>
          Keep my version
        </button>
        <button type="button" class="button" onClick={onDiscard}>
          {isDeleted ? "Discard it" : "Use the stored version"}
        </button>
      </p>
    </div>
  );
}
