/** A single-key shortcut. Users can disable shortcuts, because speech input may trigger them (WCAG 2.1.4). */
import { signal } from "@preact/signals";
import { useEffect, useRef } from "preact/hooks";

interface KeyboardShortcut {
  /** The `KeyboardEvent.key` value that triggers the shortcut. */
  key: string;
  /** Description shown in the help dialog that `?` opens. */
  label: string;
  run: () => void;
}

const STORAGE_KEY = "weft-no-shortcuts";

export const shortcuts = signal<readonly KeyboardShortcut[]>([]);
export const areShortcutsOn = signal(true);

export function turnShortcuts(isOn: boolean): void {
  areShortcutsOn.value = isOn;
  if (isOn) localStorage.removeItem(STORAGE_KEY);
  else localStorage.setItem(STORAGE_KEY, "1");
}

/** Registers a shortcut while the component is mounted. */
export function useShortcut(key: string, label: string, run: () => void): void {
  const latest = useRef(run);
  latest.current = run;
  useEffect(() => {
    const shortcut = { key, label, run: () => latest.current() };
    shortcuts.value = [...shortcuts.value, shortcut];
    return () => (shortcuts.value = shortcuts.value.filter((other) => other !== shortcut));
  }, [key, label]);
}

export function startShortcuts(): void {
  areShortcutsOn.value = localStorage.getItem(STORAGE_KEY) === null;
  document.addEventListener("keydown", (event) => {
    if (event.defaultPrevented || event.ctrlKey || event.metaKey || event.altKey || !areShortcutsOn.value) return;
    const target = event.target as HTMLElement;
    if (target.closest("input, textarea, select, [contenteditable], dialog")) return;
    const shortcut = shortcuts.value.findLast((shortcut) => shortcut.key === event.key);
    if (!shortcut) return;
    event.preventDefault();
    shortcut.run();
  });
}
