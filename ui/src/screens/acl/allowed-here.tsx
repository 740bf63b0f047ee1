import { useMemo } from "preact/hooks";

import { ValueList } from "../../components/code";
import { Section } from "../../components/page";
import { otherNamespaces } from "../../core/namespace";
import { useResource } from "../../core/resource";
import type { ServiceSummary } from "../../data/catalog";
import { allowedHere, mergeRules } from "./acl-rules";

/** Shows a summary of what the given policy rules allow in this cluster. */
export function AllowedHere({ rules }: { rules: readonly string[] }) {
  const services = useResource<ServiceSummary[]>("/v1/internal/ui/services?ns=default", ["services"], {
    atMostEveryMillis: 5_000,
  }).data;
  const nodes = useResource<{ Node: string }[]>("/v1/catalog/nodes", ["nodes"], { atMostEveryMillis: 5_000 }).data;
  const isOpen =
    useResource<{ DefaultPolicy: string }>("/v1/acl/why?resource=acl:read").data?.DefaultPolicy === "allow";
  const given = useMemo(() => {
    const here = {
      services: (services ?? []).filter((service) => service.Kind !== "connect-proxy").map((service) => service.Name),
      nodes: (nodes ?? []).map((node) => node.Node),
    };
    return allowedHere(mergeRules(rules, isOpen), here);
  }, [rules.join("\0"), services, nodes, isOpen]);
  return (
    <Section title="What it allows here">
      {Object.keys(given).length > 0 ? <ValueList values={given} /> : <p class="soft">Nothing yet.</p>}
      {otherNamespaces.value.length > 0 && (
        <p class="soft">Services and intentions are those of the namespace default.</p>
      )}
      {isOpen && <p class="soft">The default policy allows what no rule forbids.</p>}
    </Section>
  );
}
