import { useEffect, useState } from "preact/hooks";

import { navigate, useUnsavedText } from "../../core/router";

/**
 * Prompts before the user leaves with unsaved text, like `useUnsavedText`. Returns a function that navigates
 * without the prompt, for use after a save.
 */
export function useUnsavedEditor(isUnsaved: boolean): (href: string) => void {
  const [target, setTarget] = useState("");
  useUnsavedText(isUnsaved && target === "");
  useEffect(() => {
    if (target !== "") void navigate(target);
  }, [target]);
  return setTarget;
}
