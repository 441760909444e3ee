// The one store of the page. What the stream brings goes into the history at once and is shown with the next
// frame of the screen, however much came; views are functions of the moment that `shownMoment` gives them.
import { computed, signal } from "@preact/signals";
import type { Frame, Happening } from "../../contract/resources/overview.js";
import { REJECTED } from "./calls.js";
import { History, type Recording, type Moment } from "./history.js";
import { lookAt, lookedAtMs } from "./playback.js";

/** The gateway sends something at least each 5 s. */
const OLD_AFTER_MS = 12_000;

const live = new History();
/** Shown in place of the living mesh while it is open. */
const recording = signal<History | undefined>(undefined);
/** Counts what was taken in, so that what is computed from the history is computed again. */
const version = signal(0);
const isConnected = signal(true);
const browserNowMs = signal(Date.now());
/** How far the gateway's clock is ahead of the browser's: known best from what arrived fastest. */
let aheadMs: number | undefined;
let isDrawing = false;

/** Begins to listen; the page does so once. */
export function startStore(): void {
  openFeed("overview", {
    onFrame: (frame, chars) => {
      const seemsAheadMs = frame.atMs - Date.now();
      // Far behind what was known, one of the two clocks was set.
      const isSet = aheadMs !== undefined && seemsAheadMs < aheadMs - OLD_AFTER_MS;
      aheadMs = isSet ? seemsAheadMs : Math.max(aheadMs ?? seemsAheadMs, seemsAheadMs);
      live.addFrame(frame, chars);
      drawSoon();
    },
    onHappening: (happening) => {
      live.addEvent(happening);
      drawSoon();
    },
    onConnected: (connected) => {
      isConnected.value = connected;
    },
  });
  setInterval(() => (browserNowMs.value = Date.now()), 1_000);
}

function drawSoon(): void {
  if (isDrawing) return;
  isDrawing = true;
  requestAnimationFrame(() => {
    isDrawing = false;
    browserNowMs.value = Date.now();
    version.value += 1;
  });
}

/** What is looked into: the living mesh, or a recording. Reading it in a component draws that again as it grows. */
export const shownHistory = computed(() => ({
  history: (version.value, recording.value ?? live),
  isRecording: recording.value !== undefined,
}));

const liveNowMs = computed(() => browserNowMs.value + (version.value, aheadMs ?? 0));

/** Now by the gateway's clock; in a recording its end. */
export const endMs = computed(() =>
  recording.value === undefined ? liveNowMs.value : (recording.value.newest?.atMs ?? 0),
);

/** The newest frame of the living mesh, whatever is looked at; undefined before the first one came. */
export const newestFrame = computed<Frame | undefined>(() => (version.value, live.newest));

/** The moment that the page shows: now, or the one that was stepped back to. */
export const shownMoment = computed<Moment | undefined>(() => {
  const { history, isRecording } = shownHistory.value;
  const lookedAt = lookedAtMs();
  const isPast = lookedAt !== null || isRecording;
  const nowMs = Math.max(
    history.oldest?.atMs ?? 0,
    Math.min(lookedAt ?? Number.POSITIVE_INFINITY, endMs.value),
  );
  const frame = isPast ? history.frameAt(nowMs) : history.newest;
  if (frame === undefined) return undefined;
  const happenings = isPast ? history.happeningsUntil(nowMs) : history.happenings;
  return { frame, happenings, nowMs, isPast };
});

/** The time of the moment that is shown, where that is not now. */
export const pastMs = computed(() =>
  shownMoment.value?.isPast === true ? shownMoment.value.nowMs : null,
);

/** Looks into a recording; undefined goes back to the living mesh. */
export function openRecording(opened: Recording | undefined): void {
  recording.value = opened && History.of(opened);
  lookAt(null);
}

export interface Freshness {
  readonly isConnected: boolean;
  /** Since the gateway was last heard, in ms; null where that is no longer than it should be. */
  readonly silentForMs: number | null;
}

/** Whether what is shown as "now" is so. */
export const freshness = computed<Freshness>(() => {
  const silentForMs = liveNowMs.value - (newestFrame.value?.atMs ?? liveNowMs.value);
  return {
    isConnected: isConnected.value,
    silentForMs: silentForMs > OLD_AFTER_MS ? silentForMs : null,
  };
});

// The stream of the mesh's state, taken up again where it broke off. A browser does that by itself after a
// broken connection, with Last-Event-ID, and gives up for good after an answer that is no stream (a gateway
// that restarts behind a proxy): then it is opened anew with the id of what came last.

const REOPEN_MS = 2_000;

export interface FeedListener {
  /** `chars` is the length of the frame's JSON. */
  readonly onFrame: (frame: Frame, chars: number) => void;
  readonly onHappening: (happening: Happening) => void;
  readonly onConnected: (isConnected: boolean) => void;
}

/** Listens until the page is closed. */
function openFeed(url: string, listener: FeedListener): void {
  let lastId = "";
  const open = (): void => {
    const since = lastId === "" ? "" : `?since=${encodeURIComponent(lastId)}`;
    const source = new EventSource(url + since);
    source.addEventListener("open", () => listener.onConnected(true));
    source.addEventListener("frame", (event: MessageEvent<string>) => {
      lastId = event.lastEventId;
      listener.onFrame(JSON.parse(event.data) as Frame, event.data.length);
    });
    source.addEventListener("happening", (event: MessageEvent<string>) => {
      lastId = event.lastEventId;
      listener.onHappening(JSON.parse(event.data) as Happening);
    });
    source.addEventListener("error", () => {
      listener.onConnected(false);
      if (source.readyState !== EventSource.CLOSED) return;
      // It may be that the session has ended, of which no stream tells.
      dispatchEvent(new Event(REJECTED));
      setTimeout(open, REOPEN_MS);
    });
  };
  open();
}
