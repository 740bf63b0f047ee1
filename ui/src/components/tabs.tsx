import { address } from "../core/router";
import { parseAddress } from "../core/paths";
import { settings } from "../core/settings";

interface PageTab {
  title: string;
  /** Made with `link`. */
  href: string;
  /** Number beside the title. */
  count?: number;
}

/** Parts of a screen. They are links, so that each has an address; the focus stays on them. */
export function Tabs({ label, tabs }: { label: string; tabs: readonly PageTab[] }) {
  const isCurrent = (href: string) => {
    const { path } = parseAddress(settings.contentPath, settings.datacenter, new URL(href, "http://localhost"));
    return path === address.value.path;
  };
  // The address of a screen without a part shows the first one.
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
