/**
 * Decides which services of a large graph are drawn individually and which are collapsed ("folded") into groups.
 *
 * The priority order is: services with problems, members of expanded groups, neighbours of services with problems,
 * and then the busiest services.
 */
import { isFailing, isMostly4xx, isRefused, rankedRate, type CallRow } from "../data/calls";

/** Maximum number of boxes for which the graph stays readable. */
export const BOXES_MAX = 150;
/** Fraction of the boxes that is reserved for groups. */
const GROUP_SHARE = 0.25;
/** Name of the catch-all group, into which the smallest groups are merged if there are too many. */
export const OTHERS = "others";

export interface FoldOptions {
  max?: number;
  /** Names of the expanded groups. */
  open?: ReadonlySet<string>;
  /** Returns the group of a service. Defaults to the first part of its name, such as `shop` for `shop-cart`. */
  groupOf?: (service: string) => string;
}

export const groupId = (group: string) => `group:${group}`;
const firstPart = (service: string) => service.split(/[-_.]/, 1)[0] ?? service;

/** Maps each service to the ID of its box, which is either the service name or `group:NAME`. */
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
    // Do not create a group with one member, because it would hide the name without saving space.
    if (names.length > 1 || title === OTHERS) for (const name of names) boxes.set(name, groupId(title));
  });
  return boxes;
}
