import { useLayoutEffect, useRef } from "preact/hooks";

import { address, linkToPath } from "../core/router";
import { isIntended } from "../data/refusal-reasons";
import { useFindings } from "../data/use-findings";
import { useTrafficReport } from "../data/use-traffic";
import { navigation } from "../screens";

interface ScreenBadge {
  value: number;
  isProblem: boolean;
}

/** Returns the badge counts for the navigation entries, keyed by screen. */
function useBadges(): Record<string, ScreenBadge> {
  const traffic = useTrafficReport("/v1/internal/ui/traffic?window=1m", ["traffic"]);
  const { findings } = useFindings();
  const refusals = traffic.data?.Calls.reduce((sum, call) => sum + (isIntended(call) ? 0 : call.Refusals), 0) ?? 0;
  return {
    refusals: { value: refusals, isProblem: true },
    diagnostics: { value: findings.length, isProblem: findings.some(({ Status }) => Status === "critical") },
  };
}

export function Navigation() {
  const badges = useBadges();
  const [current = ""] = address.value.path.split("/", 1);
  const bar = useRef<HTMLElement>(null);
  useLayoutEffect(() => {
    // In a narrow window, the navigation is one scrolling row, so centre the current entry. This also runs when a
    // badge changes width, because that shifts the following entries.
    const centre = () => {
      const entry = bar.current?.querySelector("[aria-current]")?.getBoundingClientRect();
      if (bar.current && entry) bar.current.scrollLeft += entry.left - (bar.current.clientWidth - entry.width) / 2;
    };
    centre();
    window.addEventListener("resize", centre);
    return () => window.removeEventListener("resize", centre);
  }, [current, ...Object.values(badges).map(({ value }) => (value > 0 ? String(value).length : 0))]);
  return (
    <nav ref={bar} class="screens" aria-label="Screens">
      {navigation.map((group, index) => (
        <ul key={index}>
          {group.map(({ path, title, also }) => {
            const badge = badges[path];
            const isShown = current === path || current === also;
            return (
              <li key={path}>
                <a href={linkToPath(path)} aria-current={isShown ? "page" : undefined}>
                  {title}
                  {badge && badge.value > 0 && (
                    <span class={badge.isProblem ? "badge bad" : "badge odd"}>{badge.value}</span>
                  )}
                </a>
              </li>
            );
          })}
        </ul>
      ))}
    </nav>
  );
}
