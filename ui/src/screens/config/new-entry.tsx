import { useState } from "preact/hooks";

import { Choice, TextField } from "../../components/field";
import { Page } from "../../components/page";
import { useResource } from "../../core/resource";
import { link, navigate, useParameter } from "../../core/router";
import { ENTRY_KINDS } from "./config-entry";

/** Prompts for a kind and name, then opens the editor that creates the entry. */
export function NewEntryScreen() {
  const [kind, setKind] = useParameter("kind", "service-defaults");
  const [typed, setTyped] = useState("");
  const services = useResource<Record<string, unknown>>("/v1/catalog/services", ["services"]);
  const { does, fixedName } = ENTRY_KINDS[kind] ?? {};
  const name = fixedName ?? typed.trim();
  const isOfKeys = kind === "kv-history";
  return (
    <Page title="New config entry" parent={{ title: "Config entries", href: link`config` }}>
      <form
        onSubmit={(event) => {
          event.preventDefault();
          void navigate(link`config/${kind}/${name}`);
        }}
      >
        <Choice
          label="Kind"
          value={kind}
          onInput={setKind}
          options={Object.keys(ENTRY_KINDS).map((value) => ({ value, label: value }))}
        />
        {does && <p class="soft">{does}.</p>}
        {fixedName === undefined && (
          <TextField
            label="Name"
            value={typed}
            onInput={setTyped}
            isRequired
            options={isOfKeys ? [] : Object.keys(services.data ?? {})}
            hint={
              isOfKeys
                ? "Any name. The prefix is a field of the entry."
                : "Most kinds have the name of the service that they configure."
            }
          />
        )}
        <p class="buttons">
          <button type="submit" class="button primary">
            Write it…
          </button>
        </p>
      </form>
    </Page>
  );
}
