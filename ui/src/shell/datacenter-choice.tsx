import { datacenter, DATACENTER_LIST } from "../core/datacenter";
import { useResource } from "../core/resource";
import { address, linkToPath, navigate } from "../core/router";

/** The datacenters that this page's agent knows; `undefined`: not known yet. */
export const useDatacenters = () =>
  useResource<string[]>(DATACENTER_LIST, ["leader"], { atMostEveryMillis: 30_000 }).data;

/** The datacenter that is shown, and the choice of another one if there is any. */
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
    // What a screen shows need not exist there, but its list does.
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
