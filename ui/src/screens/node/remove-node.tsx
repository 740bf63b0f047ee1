import { ErrorMessage, MissingRightNote } from "../../components/loaded-data";
import { count } from "../../core/format";
import { url } from "../../core/paths";
import { ask, notify } from "../../core/questions";
import { useMissingRight } from "../../core/rights";
import { link, navigate } from "../../core/router";
import { useWrite } from "../../core/use-write";
import type { NodeSummary } from "../../data/catalog";

/**
 * Removes a node that has failed or left, along with its services and checks. The button is not offered for running
 * agents, because they would register again.
 */
export function RemoveNodeButton({ node: { Node, Services }, hasAgent }: { node: NodeSummary; hasAgent: boolean }) {
  const missing = useMissingRight(hasAgent ? "operator:write" : "node:write", hasAgent ? "" : Node);
  const write = useWrite<unknown>();
  const remove = async () => {
    const text = `${Services.length > 0 ? `${count(Services.length, "service instance")} and all checks` : "Its checks"} disappear from the catalog, too. ${hasAgent ? "If its agent starts again, it comes back." : ""}`;
    if (!(await ask({ title: `Remove ${Node}?`, text, yes: "Remove", isDangerous: true }))) return;
    // `prune` is not needed, because the servers deregister a node once it has left.
    const result = hasAgent
      ? await write.run("PUT", url`/v1/agent/force-leave/${Node}`)
      : await write.run("PUT", "/v1/catalog/deregister", { body: { Node } });
    if (!result.ok) return;
    notify(`${Node} is removed.`);
    void navigate(link`nodes`);
  };
  if (missing) return <MissingRightNote missing={missing} />;
  return (
    <>
      <button type="button" class="button danger" disabled={write.isBusy} onClick={() => void remove()}>
        Remove…
      </button>
      {write.error && <ErrorMessage error={write.error} />}
    </>
  );
}
