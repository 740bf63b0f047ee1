import { address } from "../core/router";
import { parseAddress } from "../core/paths";
import { settings } from "../core/settings";

interface PageTab {
  title: string;
  /** URL of the tab, built with `link`. */
  href: string;
  /** Count shown beside the title. */
  count?: number;
}

/** The tab bar of a screen. Tabs are links, so each has its own URL. Selecting a tab does not move the focus. */
export function Tabs({ label, tabs }: { label: string; tabs: readonly PageTab[] }) {
  const isCurrent = (href: string) => {
    const { path } = parseAddress(settings.contentPath, settings.datacenter, new URL(href, "http://localhost"));
    return path === address.value.path;
  };
  // Default to the first tab if the URL does not select one.
  const current = Math.max(
    0,
    tabs.findIndex((tab) => isCurrent(tab.href)),
  );
  return (
    <nav class="tabs" aria-label={label} data-stay>
      {tabs.map((tab, index) => (
        <a key={tab.href} href={tab.href} aria-current={index === current ? "page" : undefined}>
          {tab.title}
          {tab.count !== undefined && <span class="count">{tab.count}</span>}
        </a>
      ))}
    </nav>
  );
}
