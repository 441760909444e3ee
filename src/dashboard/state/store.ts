// The dashboard's store. Stream updates enter the history immediately and are rendered at most once per
// animation frame. Views are functions of `shownSnapshot`.
import { computed, signal } from "@preact/signals";
import type { Frame, OverviewEvent } from "../../contract/resources/overview.js";
import { UNAUTHENTICATED_EVENT } from "./calls.js";
import { History, type Recording, type Snapshot } from "./history.js";
import { seekTo, displayedTimeMs } from "./playback.js";

/** The gateway sends an update at least every 5 s. */
const STALE_AFTER_MS = 12_000;

const liveHistory = new History();
/** An open recording replaces the live mesh. */
const recording = signal<History | undefined>(undefined);
/** Incremented when the history changes, to invalidate computed values. */
const version = signal(0);
const isConnected = signal(true);
const browserNowMs = signal(Date.now());
/** How far the gateway's clock is ahead of the browser's. The fastest frame gives the best estimate. */
let clockOffsetMs: number | undefined;
let isDrawScheduled = false;

/** Connects to the stream. Called once. */
export function startStore(): void {
  openFeed("");
  setInterval(() => (browserNowMs.value = Date.now()), 1_000);
}

/** @param chars the length of the frame's JSON */
function receiveFrame(frame: Frame, chars: number): void {
  const observedOffsetMs = frame.atMs - Date.now();
  // An offset far below the estimate means that one of the clocks was adjusted.
  const wasClockAdjusted =
    clockOffsetMs !== undefined && observedOffsetMs < clockOffsetMs - STALE_AFTER_MS;
  clockOffsetMs = wasClockAdjusted
    ? observedOffsetMs
    : Math.max(clockOffsetMs ?? observedOffsetMs, observedOffsetMs);
  liveHistory.addFrame(frame, chars);
  scheduleDraw();
}

function scheduleDraw(): void {
  if (isDrawScheduled) return;
  isDrawScheduled = true;
  requestAnimationFrame(() => {
    isDrawScheduled = false;
    browserNowMs.value = Date.now();
    version.value += 1;
  });
}

/** The displayed history: the live mesh or a recording. A component that reads it re-renders as it grows. */
export const shownHistory = computed(() => ({
  history: (version.value, recording.value ?? liveHistory),
  isRecording: recording.value !== undefined,
}));

const liveNowMs = computed(() => browserNowMs.value + (version.value, clockOffsetMs ?? 0));

/** The current time by the gateway's clock, or the end of the open recording. */
export const endMs = computed(() =>
  recording.value === undefined ? liveNowMs.value : (recording.value.newest?.atMs ?? 0),
);

/** The latest live frame, regardless of what is displayed. Undefined before the first. */
export const newestFrame = computed<Frame | undefined>(() => (version.value, liveHistory.newest));

/** The displayed snapshot: of the present, or of a selected time in the past. */
export const shownSnapshot = computed<Snapshot | undefined>(() => {
  const { history, isRecording } = shownHistory.value;
  const selectedMs = displayedTimeMs();
  const isPast = selectedMs !== null || isRecording;
  const nowMs = Math.max(
    history.oldest?.atMs ?? 0,
    Math.min(selectedMs ?? Number.POSITIVE_INFINITY, endMs.value),
  );
  const frame = isPast ? history.frameAt(nowMs) : history.newest;
  if (frame === undefined) return undefined;
  const happenings = isPast ? history.eventsUntil(nowMs) : history.events;
  return { frame, happenings, nowMs, isPast };
});

/** The displayed time, or null in the live view. */
export const pastTimeMs = computed(() =>
  shownSnapshot.value?.isPast === true ? shownSnapshot.value.nowMs : null,
);

/** Opens a recording. Undefined returns to the live mesh. */
export function openRecording(newRecording: Recording | undefined): void {
  recording.value = newRecording && History.of(newRecording);
  seekTo(null);
}

export interface Freshness {
  readonly isConnected: boolean;
  /** Time since the last frame. Null if that is within the normal interval. */
  readonly silentForMs: number | null;
}

/** Whether the live view is up to date. */
export const freshness = computed<Freshness>(() => {
  const silentForMs = liveNowMs.value - (newestFrame.value?.atMs ?? liveNowMs.value);
  return {
    isConnected: isConnected.value,
    silentForMs: silentForMs > STALE_AFTER_MS ? silentForMs : null,
  };
});

// Subscribes to the mesh's state stream, and resumes it after interruptions. The browser reconnects with
// Last-Event-ID after a broken connection. It gives up after a response that is not a stream, as when a gateway
// restarts behind a proxy. The stream is then reopened with the last ID.

const REOPEN_MS = 2_000;

/** Listens until the page is closed. */
function openFeed(lastId: string): void {
  const since = lastId === "" ? "" : `?since=${encodeURIComponent(lastId)}`;
  const source = new EventSource(`overview${since}`);
  source.addEventListener("frame", (event: MessageEvent<string>) => {
    isConnected.value = true;
    lastId = event.lastEventId;
    receiveFrame(JSON.parse(event.data) as Frame, event.data.length);
  });
  source.addEventListener("happening", (event: MessageEvent<string>) => {
    lastId = event.lastEventId;
    liveHistory.addEvent(JSON.parse(event.data) as OverviewEvent);
    scheduleDraw();
  });
  source.addEventListener("error", () => {
    isConnected.value = false;
    if (source.readyState !== EventSource.CLOSED) return;
    // The session may have ended, which EventSource cannot report.
    dispatchEvent(new Event(UNAUTHENTICATED_EVENT));
    setTimeout(() => openFeed(lastId), REOPEN_MS);
  });
}
