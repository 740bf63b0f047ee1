import { allowCall } from "../../components/allow-dialog";
import { ValueList } from "../../components/code";
import { Dialog } from "../../components/dialog";
import { Icon } from "../../components/icon";
import { explain, explainCall } from "../../components/why-panel";
import { clock, count } from "../../core/format";
import { link } from "../../core/router";
import { callTitle } from "../../data/call-names";
import type { RefusedRequest } from "../../data/observations";
import {
  causeOf,
  isAllowable,
  isExplainable,
  kindOf,
  KINDS,
  outcomeOf,
  progressOf,
  requestName,
  tookText,
} from "./requests";

/** Shows the recorded details of a request and the available actions. */
export function RequestPanel({ request, onClose }: { request: RefusedRequest; onClose: () => void }) {
  const { Source: source, Destination: destination } = request;
  // Close this panel before opening another dialog, because stacked dialogs would hide the page.
  const instead = (open: () => void) => () => {
    onClose();
    open();
  };
  return (
    <Dialog title={requestName(request)} isPanel onClose={onClose}>
      <div class="request-details">
        <p class="summary">
          <span class={`status ${KINDS[kindOf(request)].icon}`}>
            <Icon kind={KINDS[kindOf(request)].icon} />
            {outcomeOf(request)}
          </span>
        </p>
        {request.Cause && <p>{causeOf(request)}</p>}
        <p class="buttons">
          {isAllowable(request) && (
            <button type="button" class="button" onClick={instead(() => allowCall({ source, destination }))}>
              Allow…
            </button>
          )}
          {isExplainable(request) && (
            <button
              type="button"
              class="plain"
              onClick={instead(() =>
                request.RequestID ? explain("request", request.RequestID) : explainCall({ source, destination }),
              )}
            >
              Why?
            </button>
          )}
        </p>
        {request.Trail.length > 0 && (
          <ol class="request-trail" aria-label="Decisions">
            {request.Trail.map((step) => (
              <li key={step}>{step}</li>
            ))}
          </ol>
        )}
        <ValueList
          values={{
            Call: (
              <a href={link`traffic?source=${source}&destination=${destination}`} onClick={onClose}>
                {callTitle(source, destination)}
              </a>
            ),
            Time: clock(request.AtMillis, true),
            Took: tookText(request),
            "Got as far as": progressOf(request),
            Reason: request.Reason && <code>{request.Reason}</code>,
            Rule: request.Rule && (
              <>
                {request.Rule},{" "}
                <a href={link`changes?index=${request.RuleIndex}`} onClick={onClose}>
                  its last change
                </a>
              </>
            ),
            "Recorded by": `${request.Instance} on ${request.Node}`,
            "Sent to": request.Upstream,
            "Request id": request.RequestID && <code>{request.RequestID}</code>,
            "Trace id": request.TraceID && <code>{request.TraceID}</code>,
            "Before it":
              request.Skipped > 0
                ? `${count(request.Skipped, "failure")} without a record: there were too many at once`
                : "",
          }}
        />
      </div>
    </Dialog>
  );
}
