/** Selects the light or dark theme. The system preference applies unless the user overrides it. */
import { signal } from "@preact/signals";

const STORAGE_KEY = "weft-theme";
type ColorTheme = "light" | "dark";

/** The user's override, or `undefined` to follow the system preference. */
const chosen = signal<ColorTheme | undefined>(undefined);

const systemTheme = (): ColorTheme => (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");

export function startTheme(): void {
  const stored = localStorage.getItem(STORAGE_KEY);
  chosen.value = stored === "light" || stored === "dark" ? stored : undefined;
  chosen.subscribe((theme) => {
    if (theme) document.documentElement.dataset.theme = theme;
    else delete document.documentElement.dataset.theme;
  });
}

export function switchTheme(): void {
  const next = (chosen.value ?? systemTheme()) === "dark" ? "light" : "dark";
  chosen.value = next === systemTheme() ? undefined : next;
  if (chosen.value) localStorage.setItem(STORAGE_KEY, chosen.value);
  else localStorage.removeItem(STORAGE_KEY);
}
