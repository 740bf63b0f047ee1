import { Difference } from "../../components/code";

interface TwoVersionsProps {
  /** Heading that describes the conflict. */
  title: string;
  stored: string;
  own: string;
  onKeep: () => void;
  onDiscard: () => void;
}

/** Shows a write conflict as a diff between the stored version and the user's version. */
export function TwoVersions({ title, stored, own, onKeep, onDiscard }: TwoVersionsProps) {
  return (
    <div role="alert" class="config-plan">
      <h3>{title}</h3>
      <p>Lines with − are stored now, lines with + are yours. Nothing is overwritten yet.</p>
      <Difference before={stored} after={own} />
      <p class="buttons">
        <button type="button" class="button" onClick={onKeep}>
          Keep my version
        </button>
        <button type="button" class="button" onClick={onDiscard}>
          Use the stored version
        </button>
      </p>
    </div>
  );
}
