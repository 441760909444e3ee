// The light or dark theme. It follows the system unless the user overrides it.
import { signal } from "@preact/signals";

export type Theme = "system" | "light" | "dark";

const STORAGE_KEY = "taskmesh.theme";
const THEME_ORDER: readonly Theme[] = ["system", "light", "dark"];

export const theme = signal<Theme>(storedTheme());
applyTheme(theme.value);

/** Cycles through system, light and dark. */
export function cycleTheme(): void {
  theme.value =
    THEME_ORDER[(THEME_ORDER.indexOf(theme.value) + 1) % THEME_ORDER.length] ?? "system";
  applyTheme(theme.value);
  try {
    localStorage.setItem(STORAGE_KEY, theme.value);
  } catch {
    // Without storage, the choice lasts until the page is closed.
  }
}

function applyTheme(chosen: Theme): void {
  document.documentElement.dataset["theme"] = chosen;
}

function storedTheme(): Theme {
  try {
    const stored = localStorage.getItem(STORAGE_KEY);
    return THEME_ORDER.find((one) => one === stored) ?? "system";
  } catch {
    return "system";
  }
}
