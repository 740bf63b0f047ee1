import { useEffect } from "preact/hooks";

import { datacenter } from "../core/datacenter";
import { otherNamespaces } from "../core/namespace";
import { address, linkToPath, namespace, navigate } from "../core/router";
import { ALL_NAMESPACES, DEFAULT_NAMESPACE } from "../core/service-name";
import { useNamespaces } from "../screens/namespaces/namespace-record";

/** Namespace selector. It is hidden if `default` is the only namespace. */
export function NamespaceChoice() {
  const rows = useNamespaces().data ?? [];
  const others = rows.map(({ Name }) => Name).filter((name) => name !== DEFAULT_NAMESPACE);
  useEffect(() => void (otherNamespaces.value = others), [others.join()]);
  const shown = namespace.value;
  if (others.length === 0 && shown === DEFAULT_NAMESPACE) return null;
  const open = async (select: HTMLSelectElement) => {
    // Open the screen's top-level list, because the current item may not exist in the other namespace.
    const [screen = ""] = address.value.path.split("/", 1);
    if (!(await navigate(linkToPath(screen, datacenter, select.value)))) select.value = shown;
  };
  return (
    <select
      class="datacenter"
      aria-label="Namespace"
      title="Namespace"
      value={shown}
      onInput={(event) => void open(event.currentTarget)}
    >
      {[...new Set([ALL_NAMESPACES, DEFAULT_NAMESPACE, ...others, shown])].map((name) => (
        <option key={name} value={name}>
          {name === ALL_NAMESPACES ? "all namespaces" : name}
        </option>
      ))}
    </select>
  );
}
