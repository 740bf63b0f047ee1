import type { RefObject } from "preact";
import { useLayoutEffect, useState } from "preact/hooks";

/** Lists with up to this many rows are rendered in full, so that the browser's search finds every row. */
const DRAWN_ALWAYS = 80;
/** Number of extra rows rendered above and below the viewport. */
const MARGIN = 12;
const ROW_HEIGHT = 32;

interface RowRange {
  first: number;
  last: number;
  /** Height of one row in pixels. */
  height: number;
}

/** Returns the range of rows to render for the current viewport. All rows must have the same height. */
export function useVisibleRows(body: RefObject<HTMLElement | null>, count: number): RowRange {
  const [range, setRange] = useState<RowRange>({ first: 0, last: DRAWN_ALWAYS, height: ROW_HEIGHT });
  const isLong = count > DRAWN_ALWAYS;
  useLayoutEffect(() => {
    if (!isLong) return;
    const measure = () => {
      if (!body.current) return;
      const height = body.current.querySelector<HTMLElement>("tr:not([aria-hidden])")?.offsetHeight ?? ROW_HEIGHT;
      const top = -body.current.getBoundingClientRect().top;
      // Round to multiples of 8 rows, so that most scroll events do not cause a re-render.
      const first = Math.max(0, Math.floor(top / height / 8) * 8 - MARGIN);
      const last = first + Math.ceil(window.innerHeight / height / 8) * 8 + 2 * MARGIN + 8;
      setRange((old) =>
        old.first === first && old.last === last && old.height === height ? old : { first, last, height },
      );
    };
    measure();
    window.addEventListener("scroll", measure, { passive: true });
    window.addEventListener("resize", measure);
    return () => {
      window.removeEventListener("scroll", measure);
      window.removeEventListener("resize", measure);
    };
  }, [isLong, count]);
  return isLong ? { ...range, last: Math.min(range.last, count) } : { first: 0, last: count, height: ROW_HEIGHT };
}
