import { useState } from "preact/hooks";

import { CodeBlock } from "../../components/code";
import { Dialog } from "../../components/dialog";
import { TextField } from "../../components/field";
import { ErrorMessage, MissingRightNote } from "../../components/loaded-data";
import { withQuery } from "../../core/paths";
import { notify } from "../../core/questions";
import { useMissingRight } from "../../core/rights";
import { settings } from "../../core/settings";
import { useWrite } from "../../core/use-write";
import { shellWord } from "./shell-word";

interface MaintenanceProps {
  /** Name of the instance or node, such as `payments-1`. */
  subject: string;
  node: string;
  /** Path of the maintenance endpoint in the agent API. */
  path: string;
  right: string;
  /** Resource name for the ACL permission check. */
  rightName: string;
  /** Additional arguments for `weft maint`. */
  command: string;
  isOn: boolean;
  onDone: () => void;
}

/** Enables or disables maintenance mode for an instance or node. Only the agent on that node can do this. */
export function MaintenanceButton(props: MaintenanceProps) {
  const { subject, node, path, isOn, onDone } = props;
  const [isOpen, setOpen] = useState(false);
  const [reason, setReason] = useState("");
  const missing = useMissingRight(props.right, props.rightName);
  const write = useWrite<unknown>();
  const change = async () => {
    const result = await write.run("PUT", withQuery(path, { enable: String(!isOn), reason: isOn ? "" : reason }));
    if (!result.ok) return;
    setOpen(false);
    notify(isOn ? `${subject} gets requests again.` : `${subject} gets no new requests.`);
    onDone();
  };
  const title = isOn ? `End the maintenance of ${subject}?` : `Take ${subject} out of service?`;
  const isHere = node === settings.node;
  if (isHere && missing) return <MissingRightNote missing={missing} />;
  return (
    <>
      <button type="button" class="button" onClick={() => setOpen(true)}>
        {isOn ? "End maintenance…" : "Maintenance…"}
      </button>
      {isOpen && (
        <Dialog title={title} onClose={() => setOpen(false)}>
          <p>
            {isOn
              ? "It gets requests again as soon as its checks pass."
              : "DNS and the mesh stop sending requests to it. It keeps running, and open connections stay."}
          </p>
          {isHere ? (
            <form
              onSubmit={(event) => {
                event.preventDefault();
                void change();
              }}
            >
              {!isOn && (
                <TextField
                  label="Reason"
                  value={reason}
                  onInput={setReason}
                  hint="Others see it on this page."
                  isFirst
                />
              )}
              {write.error && <ErrorMessage error={write.error} onLook={onDone} />}
              <p class="buttons">
                <button type="submit" class="button primary" disabled={write.isBusy}>
                  {isOn ? "End maintenance" : "Take out"}
                </button>
                <button type="button" class="button" onClick={() => setOpen(false)}>
                  Cancel
                </button>
              </p>
            </form>
          ) : (
            <>
              <p>
                This page comes from the agent on {settings.node}. Only the agent on {node} can do that. Run there:
              </p>
              <CodeBlock text={`weft maint ${isOn ? "-disable" : "-enable"}${props.command}`} label="Command" />
            </>
          )}
        </Dialog>
      )}
    </>
  );
}

/** Returns the `weft maint` argument that selects one instance. */
export const maintenanceOf = (id: string) => ` -service=${shellWord(id)}`;
