/** The fields of the three routing forms. */
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";

import { Choice, TextField } from "../../components/field";
import { names } from "../../core/format";
import { link } from "../../core/router";
import { useCanaries } from "../canary/canary";
import { isActive } from "../canary/canary-status";
import { PlannedForm, type RouteFormProps } from "./planned-form";
import {
  CATCH_ALL,
  destinationOf,
  durationText,
  editRetries,
  editSplit,
  editTimeouts,
  LOCAL_TIMEOUT,
  localTimeout,
  meshTimeoutMillis,
  RETRY_ON,
  retryConditions,
  routeChoices,
  splitTargets,
} from "./route-edits";

/** Returns the properties that connect a text field to the edits. `stored` is shown until the field is edited. */
function bound({ edits, setEdits }: RouteFormProps, field: string, stored: string | number = "") {
  return { value: edits[field] ?? String(stored), onInput: (text: string) => setEdits({ ...edits, [field]: text }) };
}

/** Returns the key of the selected route, and the control that selects it. */
function useRouteChoice({ routing, setEdits }: RouteFormProps): [string, ComponentChildren] {
  const [key, setKey] = useState(CATCH_ALL);
  const choices = routeChoices(routing);
  const options = choices.some(({ value }) => value === key) ? choices : [...choices, { value: key, label: "deleted" }];
  const select = (value: string) => {
    setKey(value);
    setEdits({});
  };
  return [
    key,
    <>
      <p class="soft">Routes apply to calls from other services. An API gateway uses its own http-route instead.</p>
      {options.length > 1 && <Choice label="Route" value={key} options={options} onInput={select} />}
    </>,
  ];
}

export function TimeoutForm(props: RouteFormProps) {
  const { routing, rows, edits } = props;
  const [key, routeChoice] = useRouteChoice(props);
  const { Service = routing.name, RequestTimeout, PerTryTimeout, IdleTimeout } = destinationOf(routing, key) ?? {};
  const local = localTimeout(routing, key, edits);
  const mesh = meshTimeoutMillis(routing);
  const overriding = rows.filter(({ sidecar }) => {
    const proxy = sidecar?.Proxy as { Config?: Record<string, unknown> } | undefined;
    return proxy?.Config?.local_request_timeout_ms !== undefined;
  });
  const warnings = [
    local.isRaised &&
      `The proxies of ${routing.name} would end the request earlier, so their timeout is raised too, for all routes.`,
    local.lowerMillis !== undefined &&
      `Requests still fail if the response does not begin within ${durationText(local.lowerMillis)}.`,
    Service !== routing.name && `This route leads to ${Service}. A timeout that is set for its proxies also applies.`,
    overriding.length > 0 &&
      `The registration of ${names(overriding.map((row) => row.service.ID))} sets local_request_timeout_ms, ` +
        "which also applies. Change it in the registration.",
  ];
  return (
    <PlannedForm {...props} result={editTimeouts(routing, key, edits)} warnings={warnings}>
      {routeChoice}
      <TextField
        label="Request timeout"
        hint="For the whole response, including retries, such as 30s."
        {...bound(props, "RequestTimeout", RequestTimeout)}
      />
      <div class="route-form-columns">
        <TextField
          label="Timeout per attempt"
          hint="Until the response begins."
          {...bound(props, "PerTryTimeout", PerTryTimeout)}
        />
        <TextField
          label="Idle timeout"
          hint="For a pause within a response."
          {...bound(props, "IdleTimeout", IdleTimeout)}
        />
      </div>
      <TextField
        label={`Timeout in the proxies of ${routing.name}`}
        hint={`Until the response begins, for all routes and gateways. If empty: ${
          mesh === undefined
            ? "15s, except for containers, pods, gRPC, and routes with a request or attempt timeout"
            : `${mesh > 0 ? durationText(mesh) : "no limit"}, from proxy-defaults`
        }.`}
        {...bound(props, LOCAL_TIMEOUT, local.text)}
      />
    </PlannedForm>
  );
}

const CONDITIONS: Readonly<Record<string, string>> = {
  "gateway-error": "502, 503, 504 or no response",
  "5xx": "any 5xx status or no response",
  reset: "broken connection or attempt timeout",
  "connect-failure": "no instance was reached",
  unavailable: "this gRPC status",
};

export function RetryForm(props: RouteFormProps) {
  const { routing, edits, setEdits } = props;
  const [key, routeChoice] = useRouteChoice(props);
  const stored = destinationOf(routing, key) ?? {};
  const conditions = retryConditions(stored, edits);
  const codes = bound(props, "RetryOnStatusCodes", stored.RetryOnStatusCodes?.join(", "));
  const mayRepeat = codes.value !== "" || conditions.some((condition) => condition !== "connect-failure");
  const warnings = [
    mayRepeat &&
      "An instance may already have processed a retried request. All requests of this route, including POST, must be safe to repeat.",
  ];
  return (
    <PlannedForm {...props} result={editRetries(routing, key, edits)} warnings={warnings}>
      {routeChoice}
      <fieldset>
        <legend>Retry after</legend>
        {[...new Set([...Object.keys(CONDITIONS), ...(stored.RetryOn ?? [])])].map((condition) => (
          <label key={condition} class="check">
            <input
              type="checkbox"
              checked={conditions.includes(condition)}
              onInput={(event) =>
                setEdits({ ...edits, [RETRY_ON + condition]: event.currentTarget.checked ? "on" : "" })
              }
            />
            <span>
              {condition} <span class="soft">{condition in CONDITIONS && `(${CONDITIONS[condition] ?? ""})`}</span>
            </span>
          </label>
        ))}
      </fieldset>
      <div class="route-form-columns">
        <TextField label="Status codes" hint="Such as 409, 429." {...codes} />
        <TextField label="Number of retries" hint="1 if empty." {...bound(props, "NumRetries", stored.NumRetries)} />
      </div>
    </PlannedForm>
  );
}

export function SplitForm(props: RouteFormProps) {
  const { routing, edits } = props;
  const targets = splitTargets(routing);
  const hasCanary = useCanaries().some((canary) => canary.Service === routing.name && isActive(canary));
  const warnings = [hasCanary && "A canary sets these weights. Saving other weights stops the canary."];
  return (
    <PlannedForm {...props} result={editSplit(routing, edits)} warnings={warnings}>
      <p class="soft">
        The percentage of the requests for each subset. Versions come from the metadata key version of the instances.
        Define other subsets in the <a href={link`config/service-resolver/${routing.name}`}>service-resolver</a>.
      </p>
      <div class="route-form-columns">
        {targets.map(({ key, label, split, version }) => (
          <TextField
            key={key}
            label={label}
            hint={version && `New subset for ${version}.`}
            {...bound(props, key, split.Weight)}
          />
        ))}
      </div>
    </PlannedForm>
  );
}
