/**
 * Facts about the agent that serves this page.
 *
 * The agent writes them into `<meta name="weft">`; the page's own scripts contain none of them.
 */
export interface AgentSettings {
  /** URL path of the UI, with slashes at both ends. */
  contentPath: string;
  datacenter: string;
  /** Name of the agent's node. */
  node: string;
  version: string;
  aclsEnabled: boolean;
  /** URL templates of external dashboards, such as `service`. */
  dashboards: Record<string, string>;
}

const DEFAULTS: AgentSettings = {
  contentPath: "/ui/",
  datacenter: "dc1",
  node: "",
  version: "",
  aclsEnabled: false,
  dashboards: {},
};

/** Reads the settings; what is missing or cannot be read has its default. */
export function parseSettings(content: string | null | undefined): AgentSettings {
  try {
    return { ...DEFAULTS, ...(JSON.parse(content ?? "") as Partial<AgentSettings>) };
  } catch {
    return DEFAULTS;
  }
}

export const settings: AgentSettings = parseSettings(
  typeof document === "undefined" ? undefined : document.querySelector('meta[name="weft"]')?.getAttribute("content"),
);
