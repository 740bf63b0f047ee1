import { useId } from "preact/hooks";

import { useResource } from "../../core/resource";

interface NameFieldProps {
  label: string;
  value: string;
  onInput: (value: string) => void;
}

/** Inline input for a service name. `*` means all services. */
export function NameField({ label, value, onInput }: NameFieldProps) {
  const id = useId();
  const services = useResource<Record<string, unknown>>("/v1/catalog/services", ["services"]);
  return (
    <>
      <input
        type="text"
        aria-label={label}
        placeholder="service or *"
        value={value}
        list={id}
        required
        autocomplete="off"
        autocapitalize="off"
        spellcheck={false}
        onInput={(event) => onInput(event.currentTarget.value.trim())}
      />
      <datalist id={id}>
        {["*", ...Object.keys(services.data ?? {}).filter((name) => !name.endsWith("-sidecar-proxy"))].map((name) => (
          <option key={name} value={name} />
        ))}
      </datalist>
    </>
  );
}
