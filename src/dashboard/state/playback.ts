// Time navigation: pausing, stepping between events, and playing at a chosen speed until the present.
import { signal } from "@preact/signals";
import { roundToResolution } from "./history.js";
import { selectedTimeMs, setParams } from "./route.js";

export const SPEEDS = [0.25, 1, 4] as const;
export type Speed = (typeof SPEEDS)[number];

/** Interval between updates during playback. */
const STEP_MS = 50;

export const speed = signal<Speed>(1);
/**
 * The playback position in ms since the epoch, or null if not playing. It is written to the URL when playback
 * stops.
 */
export const playheadMs = signal<number | null>(null);
let timer: ReturnType<typeof setInterval> | undefined;

/** The displayed time in ms since the epoch, or null for the live view. */
export function displayedTimeMs(): number | null {
  return playheadMs.value ?? selectedTimeMs();
}

/** Plays from `fromMs` until it reaches `endMs()`. */
export function play(fromMs: number, endMs: () => number): void {
  clearInterval(timer);
  playheadMs.value = fromMs;
  let lastMs = performance.now();
  timer = setInterval(() => {
    const nowMs = performance.now();
    const next = (playheadMs.peek() ?? fromMs) + (nowMs - lastMs) * speed.peek();
    lastMs = nowMs;
    if (next < endMs()) playheadMs.value = next;
    else seekTo(null);
  }, STEP_MS);
}

/** Pauses at the given time. Null returns to the live view. */
export function seekTo(atMs: number | null): void {
  clearInterval(timer);
  playheadMs.value = null;
  setParams({ at: atMs === null ? null : String(roundToResolution(atMs)) });
}
