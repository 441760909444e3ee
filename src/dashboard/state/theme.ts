// The light or dark theme. It follows the system unless the user overrides it.
import { signal } from "@preact/signals";

export type Theme = "system" | "light" | "dark";

const KEY = "taskmesh.theme";
const ORDER: readonly Theme[] = ["system", "light", "dark"];

export const theme = signal<Theme>(remembered());
apply(theme.value);

/** Cycles through system, light and dark. */
export function nextTheme(): void {
  theme.value = ORDER[(ORDER.indexOf(theme.value) + 1) % ORDER.length] ?? "system";
  apply(theme.value);
  try {
    localStorage.setItem(KEY, theme.value);
  } catch {
    // Without storage, the choice lasts until the page is closed.
  }
}

function apply(chosen: Theme): void {
  document.documentElement.dataset["theme"] = chosen;
}

function remembered(): Theme {
  try {
    const stored = localStorage.getItem(KEY);
    return ORDER.find((one) => one === stored) ?? "system";
  } catch {
    return "system";
  }
}
