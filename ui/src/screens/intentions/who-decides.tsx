import { allowCall } from "../../components/allow-dialog";
import { explainCall } from "../../components/why-panel";
import { url } from "../../core/paths";
import { useResource } from "../../core/resource";
import { link, useParameter } from "../../core/router";
import { actionOf, decidingIntention, intentionId, namesItsSource, type IntentionRecord } from "./intention";
import { NameField } from "./name-field";
import { useQuietValue } from "./use-intentions";

/** Lets the user check whether one service may call another, and shows the intention that applies. */
export function WhoDecides({
  rows,
  isAudited,
}: {
  rows: readonly IntentionRecord[];
  isAudited: (destination: string) => boolean;
}) {
  const [source, setSource] = useParameter("source");
  const [destination, setDestination] = useParameter("destination");
  const path = source && destination && url`/v1/connect/intentions/check?source=${source}&destination=${destination}`;
  const check = useResource<{ Allowed: boolean }>(useQuietValue(path) || undefined, ["config"]);
  const names = { source, destination };
  return (
    <section class="intention-decision" aria-label="Who decides?">
      <p class="intention-sentence">
        May <NameField label="Calling service" value={source} onInput={setSource} /> call{" "}
        <NameField label="Called service" value={destination} onInput={setDestination} /> ?
      </p>
      <p class="buttons" aria-live="polite">
        {path === "" && <span class="soft">Enter two services to see which intention applies.</span>}
        {path !== "" && check.error && <span class="bad">{check.error.text}</span>}
        {path !== "" && check.data && (
          <>
            <Decision isAllowed={check.data.Allowed} rule={decidingIntention(rows, names)} />
            {!check.data.Allowed && isAudited(destination) && <span class="odd">Audit mode lets it pass.</span>}
            {!check.data.Allowed && !namesItsSource(decidingIntention(rows, names)) && (
              <button type="button" class="button" onClick={() => allowCall(names)}>
                Allow…
              </button>
            )}
            <button type="button" class="plain" onClick={() => explainCall(names)}>
              Why?
            </button>
          </>
        )}
      </p>
    </section>
  );
}

function Decision({ isAllowed, rule }: { isAllowed: boolean; rule: IntentionRecord | undefined }) {
  const action = rule && actionOf(rule);
  const name = rule && (
    <a href={link`intentions/${intentionId({ source: rule.SourceName, destination: rule.DestinationName })}`}>
      {rule.SourceName} → {rule.DestinationName}
    </a>
  );
  if (action === "by request")
    return (
      <span>
        <b>Some requests</b>, by the rules of {name}.
      </span>
    );
  const isExpected = action === undefined || (action === "allow") === isAllowed;
  const why = !isExpected ? (
    "by an intention that your token may not read"
  ) : rule ? (
    <>by {name}</>
  ) : (
    `by default: no intention matches`
  );
  return (
    <span>
      <b>{isAllowed ? "Yes" : "No"}</b>, {why}.
    </span>
  );
}
