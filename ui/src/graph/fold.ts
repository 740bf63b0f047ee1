/**
 * Large graphs: which services are drawn, and which ones are folded into groups.
 *
 * Services with trouble come first, with those that they call and that call them; then the members of opened groups, then
 * the busiest ones.
 */
import { isFailing, isMostly4xx, isRefused, rankedRate, type CallRow } from "../data/calls";

/** Number of boxes that can be drawn and read. */
export const BOXES_MAX = 150;
/** Share of the boxes that stand for groups. */
const GROUP_SHARE = 0.25;
/** The group of all services in groups that are too small. */
export const OTHERS = "others";

export interface FoldOptions {
  max?: number;
  /** Opened groups. */
  open?: ReadonlySet<string>;
  /** Default: the first part of the name, as `shop` in `shop-cart`. */
  groupOf?: (service: string) => string;
}

export const groupId = (group: string) => `group:${group}`;
const firstPart = (service: string) => service.split(/[-_.]/, 1)[0] ?? service;

/** The box of each service: itself, or `group:NAME`. */
export function boxOfServices(rows: readonly CallRow[], options: FoldOptions = {}): Map<string, string> {
  const { max = BOXES_MAX, open = new Set(), groupOf = firstPart } = options;
  const rates = new Map<string, number>();
  const urgency = new Map<string, number>();
  for (const row of rows) {
    for (const name of [row.source, row.destination]) {
      rates.set(name, (rates.get(name) ?? 0) + rankedRate(row));
      if (isFailing(row) || isRefused(row) || isMostly4xx(row)) urgency.set(name, 3);
    }
  }
  const boxes = new Map([...rates.keys()].map((name) => [name, name]));
  if (rates.size <= max) return boxes;

  const troubled = new Set(urgency.keys());
  const raise = (name: string, level: number) => urgency.set(name, Math.max(level, urgency.get(name) ?? 0));
  for (const row of rows) {
    if (troubled.has(row.source)) raise(row.destination, 2);
    if (troubled.has(row.destination)) raise(row.source, 2);
  }
  for (const name of rates.keys()) if (open.has(groupOf(name))) raise(name, 2.5);
  const ranked = [...rates.keys()].sort(
    (a, b) =>
      (urgency.get(b) ?? 0) - (urgency.get(a) ?? 0) || (rates.get(b) ?? 0) - (rates.get(a) ?? 0) || a.localeCompare(b),
  );
  const groupsMax = Math.floor(max * GROUP_SHARE);
  const folded = ranked.slice(max - groupsMax);

  const members = new Map<string, string[]>();
  for (const name of folded) members.set(groupOf(name), [...(members.get(groupOf(name)) ?? []), name]);
  const groups = [...members].sort(([, a], [, b]) => b.length - a.length);
  groups.forEach(([group, names], index) => {
    const title = groups.length > groupsMax && index >= groupsMax - 1 ? OTHERS : group;
    // A group of one would hide a name for nothing.
    if (names.length > 1 || title === OTHERS) for (const name of names) boxes.set(name, groupId(title));
  });
  return boxes;
}
