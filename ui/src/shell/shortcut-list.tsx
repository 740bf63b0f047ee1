import { useState } from "preact/hooks";

import { Dialog } from "../components/dialog";
import { areShortcutsOn, shortcuts, turnShortcuts, useShortcut } from "../core/shortcuts";

/** The keyboard shortcut help dialog, which `?` opens. */
export function ShortcutList() {
  const [isOpen, setOpen] = useState(false);
  useShortcut("?", "Show keyboard shortcuts", () => setOpen(true));
  if (!isOpen) return null;
  return (
    <Dialog title="Keys" onClose={() => setOpen(false)}>
      <dl class="values">
        {shortcuts.value.map((shortcut) => (
          <div key={shortcut.key}>
            <dt>
              <kbd>{shortcut.key}</kbd>
            </dt>
            <dd>{shortcut.label}</dd>
          </div>
        ))}
        <div>
          <dt>
            <kbd>Esc</kbd>
          </dt>
          <dd>Close, or leave the search</dd>
        </div>
        <div>
          <dt>
            <kbd>← → ↑ ↓</kbd>
          </dt>
          <dd>In the traffic graph: follow the calls</dd>
        </div>
      </dl>
      <label class="check">
        <input
          type="checkbox"
          checked={areShortcutsOn.value}
          onInput={(event) => turnShortcuts(event.currentTarget.checked)}
        />{" "}
        Enable single-key shortcuts
      </label>
    </Dialog>
  );
}
