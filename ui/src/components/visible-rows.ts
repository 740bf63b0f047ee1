import type { RefObject } from "preact";
import { useLayoutEffect, useState } from "preact/hooks";

/** Shorter lists are drawn as a whole, so that the browser's search finds everything. */
const DRAWN_ALWAYS = 80;
/** Rows above and below the window. */
const MARGIN = 12;
const ROW_HEIGHT = 32;

interface RowRange {
  first: number;
  last: number;
  /** Height of one row in pixels. */
  height: number;
}

/** The rows of a long list that are in the window; only these are drawn. All rows need the same height. */
export function useVisibleRows(body: RefObject<HTMLElement | null>, count: number): RowRange {
  const [range, setRange] = useState<RowRange>({ first: 0, last: DRAWN_ALWAYS, height: ROW_HEIGHT });
  const isLong = count > DRAWN_ALWAYS;
  useLayoutEffect(() => {
    if (!isLong) return;
    const measure = () => {
      if (!body.current) return;
      const height = body.current.querySelector<HTMLElement>("tr:not([aria-hidden])")?.offsetHeight ?? ROW_HEIGHT;
      const top = -body.current.getBoundingClientRect().top;
      // In steps, so that most scroll events change nothing.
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
