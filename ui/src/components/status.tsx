import type { ComponentChildren } from "preact";

import { Icon, type IconKind } from "./icon";

/** Icon for each status and explanation verdict. */
const ICONS: Record<string, IconKind> = {
  passing: "healthy",
  alive: "healthy",
  ok: "healthy",
  works: "healthy",
  warning: "warning",
  degraded: "warning",
  maintenance: "warning",
  leaving: "warning",
  critical: "fails",
  failed: "fails",
  fails: "fails",
};

/** Shows a status with its icon, as in `<StatusMark status="critical" />`. Children replace the status text. */
export function StatusMark({ status, children }: { status: string; children?: ComponentChildren }) {
  const icon = ICONS[status] ?? "unknown";
  return (
    <span class={`status ${icon}`}>
      <Icon kind={icon} />
      {children ?? status}
    </span>
  );
}

/** Returns the sort rank of a status. The worst status has the lowest rank. */
export function severityOf(status: string): number {
  return ["critical", "warning", "passing"].indexOf(status);
}
