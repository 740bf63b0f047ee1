import { useEffect, useState } from "preact/hooks";

import { navigate } from "../../core/router";

/**
 * Returns a function that navigates after a write. Navigation is deferred until after the next render, when the
 * editor's text no longer counts as unsaved.
 */
export function useDeparture(): (href: string) => void {
  const [href, setHref] = useState<string>();
  useEffect(() => {
    if (href) void navigate(href);
  }, [href]);
  return setHref;
}
