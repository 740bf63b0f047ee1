import { datacenter, DATACENTER_LIST } from "../core/datacenter";
import { useResource } from "../core/resource";
import { address, linkToPath, navigate } from "../core/router";

/** Returns the datacenters known to the local agent, or `undefined` until they are loaded. */
export const useDatacenters = () =>
  useResource<string[]>(DATACENTER_LIST, ["leader"], { atMostEveryMillis: 30_000 }).data;

/** Shows the current datacenter, as a drop-down list if there are several. */
export function DatacenterChoice() {
  const names = useDatacenters() ?? [];
  if (names.length < 2) {
    return (
      <span class="datacenter" title="Datacenter">
        {datacenter}
      </span>
    );
  }
  const open = async (select: HTMLSelectElement) => {
    // Open the screen's top-level list, because the current item may not exist in the other datacenter.
    const [screen = ""] = address.value.path.split("/", 1);
    if (!(await navigate(linkToPath(screen, select.value)))) select.value = datacenter;
  };
  return (
    <select
      class="datacenter"
      aria-label="Datacenter"
      value={datacenter}
      onInput={(event) => void open(event.currentTarget)}
    >
      {names.map((name) => (
        <option key={name} value={name}>
          {name}
        </option>
      ))}
    </select>
  );
}
