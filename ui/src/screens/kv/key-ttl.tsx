import { useState } from "preact/hooks";

import { Dialog } from "../../components/dialog";
import { TextField } from "../../components/field";
import { ErrorMessage } from "../../components/loaded-data";
import { useNow } from "../../components/time";
import type { ReplyInfo } from "../../core/api";
import { duration } from "../../core/format";
import { url, withQuery } from "../../core/paths";
import { notify } from "../../core/questions";
import { useWrite } from "../../core/use-write";
import { encodeName, nameText } from "./key-name";
import { decodeValue, shortDuration, type KeyRecord } from "./key-value";

export const TTL_HINT = "For example 30s, 15m or 24h. Unless it is renewed, the key is then deleted.";

/** Reports the result of a write. Older servers store the value but ignore its TTL, which is a problem. */
export function notifyWrite(text: string, ttl: string | undefined, info: ReplyInfo): void {
  if (!ttl || info.applied.includes("ttl")) notify(text);
  else notify("The key is stored without a TTL, because the servers are of an older version.", true);
}

/** Shows the TTL of a key and the remaining time. */
export function TtlFact({ ttl, expiresAt }: { ttl: string; expiresAt: string }) {
  useNow(1_000);
  const at = Date.parse(expiresAt);
  const left = at - Date.now();
  return (
    <li title={new Date(at).toLocaleString("en-GB")}>
      TTL <b>{shortDuration(ttl)}</b>,{" "}
      {left > 0 ? `expires in ${duration(Math.ceil(left / 1_000) * 1_000)}` : "due to expire"}
    </li>
  );
}

interface TtlDialogProps {
  name: string;
  record: KeyRecord;
  /** The exact flags of the key. */
  flags: string;
  reload: () => void;
  onClose: () => void;
}

/** Sets, changes or removes the TTL of a key without changing its value. */
export function TtlDialog({ name, record, flags, reload, onClose }: TtlDialogProps) {
  const [typed, setTyped] = useState(shortDuration(record.TTL ?? ""));
  const write = useWrite<boolean>();
  const path = url`/v1/kv/${encodeName(name)}`;
  const title = nameText(name);
  const ttl = typed.trim();
  const send = async (target: string, body?: Uint8Array) => {
    const result = await write.run("PUT", target, { body, cas: record.ModifyIndex });
    reload();
    if (result.ok) onClose();
    return result;
  };
  const set = async () => {
    // An older server would treat `renew` as a write of an empty value. Only a key with a TTL rules that out, so
    // the value of any other key is written again.
    const result = await (record.TTL
      ? send(withQuery(`${path}?renew`, { ttl }))
      : send(withQuery(path, { ttl, flags }), decodeValue(record.Value).bytes));
    if (result.ok) notifyWrite(`${title} expires in ${ttl}`, record.TTL ? undefined : ttl, result.info);
  };
  const remove = async () => {
    if ((await send(`${path}?persist`)).ok) notify(`${title} no longer expires`);
  };
  return (
    <Dialog title={`TTL of ${title}`} onClose={onClose}>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          if (ttl !== "" && !write.isBusy) void set();
        }}
      >
        <TextField label="TTL" value={typed} onInput={setTyped} hint={TTL_HINT} isRequired isFirst />
        {write.error && <ErrorMessage error={write.error} onLook={onClose} />}
        <p class="buttons">
          <button type="submit" class="button primary" disabled={write.isBusy || ttl === ""}>
            Set TTL
          </button>
          {record.TTL && (
            <button type="button" class="button" disabled={write.isBusy} onClick={() => void remove()}>
              Remove TTL
            </button>
          )}
          <button type="button" class="button" onClick={onClose}>
            Cancel
          </button>
        </p>
      </form>
    </Dialog>
  );
}
