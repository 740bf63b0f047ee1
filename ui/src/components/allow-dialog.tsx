import { signal } from "@preact/signals";
import { useState } from "preact/hooks";

import { read } from "../core/api";
import type { ApiError } from "../core/api-error";
import { url } from "../core/paths";
import { notify } from "../core/questions";
import { splitPeerName } from "../data/peer-name";
import { settledText, type SettledWrite } from "../data/settled-write";
import { link, navigate } from "../core/router";
import { useMissingRight } from "../core/rights";
import { useWrite } from "../core/use-write";
import { Dialog } from "./dialog";
import { ErrorMessage, MissingRightNote } from "./loaded-data";

interface RefusedPair {
  source: string;
  destination: string;
}

const shownPair = signal<RefusedPair | undefined>(undefined);

/** Opens a dialog that previews and creates an intention allowing one service to call another. */
export function allowCall(pair: RefusedPair): void {
  // Only the full intention form supports a source in a peered cluster.
  if (splitPeerName(pair.source).peer)
    void navigate(link`intentions/create?source=${pair.source}&destination=${pair.destination}`);
  else shownPair.value = pair;
}

/** The dialog that `allowCall` opens. The shell renders a single instance. */
export function AllowDialog() {
  const pair = shownPair.value;
  return pair && <OpenAllowDialog key={`${pair.source} ${pair.destination}`} pair={pair} />;
}

interface ExactIntention {
  Action: string;
  Permissions?: readonly unknown[] | null;
}

function OpenAllowDialog({ pair: { source, destination } }: { pair: RefusedPair }) {
  const write = useWrite<SettledWrite<unknown>>();
  const [conflict, setConflict] = useState<ApiError>();
  const error = conflict ?? write.error;
  const missing = useMissingRight("intention:write", destination);
  const close = () => void (shownPair.value = undefined);
  const allow = async () => {
    const path = url`/v1/connect/intentions/exact?source=${source}&destination=${destination}`;
    // Do not overwrite an existing intention that has HTTP permissions, which this dialog does not show.
    const existing = await read<ExactIntention>(path);
    if (existing.ok && (existing.data.Permissions?.length ?? 0) > 0) {
      setConflict({
        kind: "conflict",
        status: 409,
        reason: "",
        text: "An intention with permissions exists for these services. Edit it instead.",
      });
      return;
    }
    const result = await write.run("PUT", `${path}&wait-for-proxies=10s`, { body: { Action: "allow" } });
    if (!result.ok) return;
    notify(`${source} may call ${destination}. ${settledText(result.data)}`);
    close();
  };
  return (
    <Dialog title={`Allow ${source} to call ${destination}?`} onClose={close}>
      <p>
        This writes the intention <b>{source}</b> → <b>{destination}</b>: <b>allow</b>, for all requests. For some
        methods and paths only,{" "}
        <a href={link`intentions/create?source=${source}&destination=${destination}`} onClick={close}>
          use the full form
        </a>
        .
      </p>
      {error && <ErrorMessage error={error} />}
      <p class="buttons">
        {missing ? (
          <MissingRightNote missing={missing} />
        ) : (
          <button type="button" class="button primary" disabled={write.isBusy} onClick={() => void allow()}>
            {write.isBusy ? "Waiting for the proxies…" : "Allow"}
          </button>
        )}
        <button type="button" class="button" onClick={close}>
          Cancel
        </button>
      </p>
    </Dialog>
  );
}
