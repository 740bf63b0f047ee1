import { useEffect, useState } from "preact/hooks";

import { Dialog } from "../../components/dialog";
import { ErrorMessage, Loading } from "../../components/loaded-data";
import { StatusMark } from "../../components/status";
import { notify } from "../../core/questions";
import { useWrite } from "../../core/use-write";
import type { CaReport } from "./index";

/** Runs a drill (a dry run) of the root rotation, then rotates the root when the user confirms. */
export function RotateDialog({ onClose, onRotated }: { onClose: () => void; onRotated: () => void }) {
  const drill = useWrite<CaReport>();
  const rotation = useWrite<CaReport>();
  const [report, setReport] = useState<string>();
  const [isForced, setForced] = useState(false);
  useEffect(() => void test(), []);

  const test = async () => {
    const result = await drill.run("PUT", "/v1/operator/ca/rotate?drill");
    if (result.ok) setReport(result.data.Report);
  };
  const rotate = async () => {
    const result = await rotation.run("PUT", isForced ? "/v1/operator/ca/rotate?force" : "/v1/operator/ca/rotate");
    if (!result.ok) return;
    notify("The mesh has a new root certificate. Agents renew their certificates within 5 minutes.");
    onRotated();
    onClose();
  };
  const isTested = report !== undefined;
  return (
    <Dialog title="Rotate the root certificate?" onClose={onClose}>
      <p>
        {isForced
          ? "The old root does not sign the new one. Connections fail until every proxy knows the new one."
          : "The old root signs the new one, so connections are not interrupted. It stays trusted until its last certificate has expired."}
      </p>
      {isTested && <DrillReport text={report} />}
      {!isTested && !drill.error && <Loading />}
      {drill.error && <ErrorMessage error={drill.error} onRetry={() => void test()} />}
      <label class="check">
        <input type="checkbox" checked={isForced} onInput={(event) => setForced(event.currentTarget.checked)} /> The key
        of the old root was stolen
      </label>
      {rotation.error && <ErrorMessage error={rotation.error} onLook={onRotated} />}
      <p class="buttons">
        <button
          type="button"
          class={isForced ? "button danger" : "button primary"}
          disabled={rotation.isBusy || (!isTested && !isForced)}
          onClick={() => void rotate()}
        >
          {rotation.isBusy ? "Rotating…" : "Rotate"}
        </button>
        <button type="button" class="button" onClick={onClose}>
          Cancel
        </button>
      </p>
    </Dialog>
  );
}

/** Shows the result of the rotation drill, with shortened ids. */
function DrillReport({ text }: { text: string }) {
  const lines = text
    .replaceAll(/((?:[0-9a-f]{2}:){3}[0-9a-f]{2})(?::[0-9a-f]{2})+/g, "$1")
    .replaceAll(/ \(spiffe:[^)]*\)/g, "")
    .split("\n")
    .filter((line) => !line.startsWith("drill:"));
  return (
    <div class="certificate-report">
      <h3>
        <StatusMark status="passing">The drill has succeeded, and changed nothing</StatusMark>
      </h3>
      {lines.map((line) => (
        <p key={line}>{line.charAt(0).toUpperCase() + line.slice(1)}.</p>
      ))}
    </div>
  );
}
