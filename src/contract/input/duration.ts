// Parses durations such as "500ms", "1h30m" and "2 days" for the CLI, the gateway and the dashboard.

const UNITS: readonly (readonly [spelling: RegExp, ms: number])[] = [
  [/^(ms|msecs?|milliseconds?)$/i, 1],
  [/^(s|secs?|seconds?)$/i, 1_000],
  // A capital M means months in many tools.
  [/^m$/, 60_000],
  [/^(mins?|minutes?)$/i, 60_000],
  [/^(h|hrs?|hours?)$/i, 3_600_000],
  [/^(d|days?)$/i, 86_400_000],
  [/^(w|weeks?)$/i, 604_800_000],
];

const TERM = /(\d+(?:\.\d+)?) *([a-z]+) */giy;

/** Follows a field name in an error message. */
export const DURATION_RULE: string =
  "must be a duration with a unit, such as 500ms, 10s or 1h30m (units: w, d, h, m, s, ms, largest first)";

/** Returns whole milliseconds, or undefined if the text is not a duration. Only 0 needs no unit. */
export function parseDurationMs(text: string): number | undefined {
  const terms = text.trim();
  if (terms === "0") return 0;
  let totalMs = 0;
  let consumed = 0;
  let previousUnitMs = Infinity;
  for (const [term, amount, unit = ""] of terms.matchAll(TERM)) {
    const unitMs = UNITS.find(([spelling]) => spelling.test(unit))?.[1];
    if (unitMs === undefined || unitMs >= previousUnitMs) return undefined;
    totalMs += Number(amount) * unitMs;
    consumed += term.length;
    previousUnitMs = unitMs;
  }
  if (consumed === 0 || consumed < terms.length || totalMs > Number.MAX_SAFE_INTEGER)
    return undefined;
  // Zero often means "no limit", so a positive duration never rounds down to it.
  return totalMs === 0 ? 0 : Math.max(1, Math.round(totalMs));
}

const OUTPUT_UNITS = { d: 86_400_000, h: 3_600_000, m: 60_000, s: 1_000, ms: 1 };

/** Formats a duration without rounding, so `parseDurationMs` reads it back: "1h30m", "0s". */
export function formatExactDuration(ms: number): string {
  let remainingMs = ms;
  let text = "";
  for (const [unit, unitMs] of Object.entries(OUTPUT_UNITS)) {
    if (remainingMs >= unitMs) text += `${Math.floor(remainingMs / unitMs)}${unit}`;
    remainingMs %= unitMs;
  }
  return text || "0s";
}
