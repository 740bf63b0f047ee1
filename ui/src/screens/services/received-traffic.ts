/** The combined traffic that a service receives from all callers. */
import { isDenied, isFailing, isMostly4xx, isRefused, sumOfSeries, type CallRow } from "../../data/calls";
import type { StepCounts } from "../../data/observations";

export interface ReceivedTraffic {
  perSecond: number;
  /** The call or version with the highest failure rate. Refused calls rank above failing calls. */
  worst: CallRow;
  /** Request counts in steps of 15 seconds. */
  series: readonly StepCounts[];
}

const trouble = (row: CallRow) =>
  isRefused(row) ? 1 + row.refused : isFailing(row) ? row.failed : isMostly4xx(row) ? row.clientErrors / 100 : 0;

/** Ranks calls for `worst`. Among calls without problems, an active call ranks above a denied or stopped call. */
const rank = (row: CallRow) => trouble(row) || (row.stopped ? -3 : isDenied(row) ? -2 : row.clientErrors - 1);

/** Returns the severity of the worst call, or 0 if there is no problem. */
export const troubleOf = (traffic: ReceivedTraffic | undefined) => (traffic ? trouble(traffic.worst) : 0);

export function receivedTraffic(
  rows: readonly CallRow[],
  series: ReadonlyMap<string, readonly StepCounts[]>,
): Map<string, ReceivedTraffic> {
  const received = new Map<string, ReceivedTraffic>();
  for (const row of rows) {
    const own = series.get(row.key) ?? [];
    const sum = received.get(row.destination);
    received.set(row.destination, {
      perSecond: (sum?.perSecond ?? 0) + row.perSecond,
      worst: sum && rank(sum.worst) >= rank(row) ? sum.worst : row,
      series: sumOfSeries([sum?.series ?? [], own]),
    });
  }
  return received;
}
