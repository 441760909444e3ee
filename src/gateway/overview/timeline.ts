// Keeps the last ten minutes of frames and events in one sequence, with IDs from which a client can resume.
// Each is serialized once, however many clients read it, unless a client has a scope.
import type {
  Frame,
  FrameContent,
  OverviewEvent,
  EventContent,
  EventDescription,
} from "../../contract/resources/overview.js";
import type { QueueScope } from "../../security/access/grants.js";
import {
  visibleFinding,
  visibleRedis,
  workerVisibility,
} from "../../security/access/visibility.js";

const RETENTION_MS = 600_000;
const MAX_EVENTS = 2_000;
/** Frames that differ only in counters are retained this far apart. Live clients get all of them. */
const RETAINED_FRAME_INTERVAL_MS = 2_000;
/** A client that polls or streams reads at least this often. */
const WATCHED_FOR_MS = 10_000;
const MAX_FRAMES = 1_000;
/** Maximum text per write, because unread text is buffered separately for each reader. */
const MAX_WRITE_LENGTH = 65_536;
/** The format of overview IDs. */
export const OVERVIEW_ID = /^([0-9a-z]{1,12})-(\d{1,15})$/;

/** The queues that a worker belongs to. Empty for all. */
type Queues = readonly string[];

export type ScopedEvent = EventContent & {
  /** An event about a worker has its queues, which decide who sees it. */
  readonly queues?: Queues;
  /** Replaces the description for a reader with a scope. */
  readonly forScoped?: EventDescription;
};

type Entry = {
  readonly sequence: number;
  readonly atMs: number;
  /** The serialized server-sent event. */
  readonly text: string;
} & (
  | {
      readonly kind: "happening";
      readonly event: OverviewEvent;
      readonly queues: Queues;
      readonly forScoped: EventDescription | undefined;
    }
  /** A frame is always retained if its `shape` differs from the previous one's. */
  | {
      readonly kind: "frame";
      readonly topologyFingerprint: string;
      readonly workerQueues: readonly Queues[];
    }
);

export class Timeline {
  /** Distinguishes this process's IDs from those of other gateways. */
  readonly #epoch = Date.now().toString(36);
  readonly #readers = new Set<() => void>();
  #entries: Entry[] = [];
  #sequence = 0;
  #eventCount = 0;
  #frame: Frame | undefined;
  #workerQueues: readonly Queues[] = [];
  #readAtMs = performance.now();

  /** Whether a client is waiting for frames, or has read one recently. */
  get isWatched(): boolean {
    return this.#readers.size > 0 || performance.now() - this.#readAtMs < WATCHED_FOR_MS;
  }

  /** The latest frame. Undefined before the first. */
  frameFor(scope: QueueScope): Frame | undefined {
    this.#readAtMs = performance.now();
    return this.#frame && withinScope(this.#frame, this.#workerQueues, scope);
  }

  /**
   * Adds a frame and assigns its ID.
   * @param workerQueues the queues of each of the frame's workers, in their order
   */
  addFrame(
    content: FrameContent,
    topologyFingerprint: string,
    workerQueues: readonly Queues[] = [],
  ): void {
    const { sequence, id } = this.#nextId();
    const frame = { id, ...content };
    const [last, beforeLast] = this.#entries.filter((entry) => entry.kind === "frame").reverse();
    const shouldRetainLast =
      last === undefined ||
      beforeLast === undefined ||
      last.topologyFingerprint !== beforeLast.topologyFingerprint ||
      last.topologyFingerprint !== topologyFingerprint ||
      // The difference is negative if the clock was set back.
      Math.abs(last.atMs - beforeLast.atMs) >= RETAINED_FRAME_INTERVAL_MS;
    if (!shouldRetainLast) this.#entries.splice(this.#entries.lastIndexOf(last), 1);
    this.#frame = frame;
    this.#workerQueues = workerQueues;
    this.#add({
      kind: "frame",
      sequence,
      atMs: frame.atMs,
      topologyFingerprint,
      workerQueues,
      text: eventText("frame", frame),
    });
  }

  /** Adds an event and assigns its ID. */
  addEvent({ queues = [], forScoped, ...content }: ScopedEvent): void {
    const { sequence, id } = this.#nextId();
    const event = { id, ...content };
    const text = eventText("happening", event);
    this.#eventCount += 1;
    this.#add({ kind: "happening", sequence, atMs: event.atMs, event, queues, forScoped, text });
  }

  /** The retained events after `id`, or all of them. */
  eventsAfter(id: string | undefined, scope: QueueScope = "all"): readonly OverviewEvent[] {
    const afterSequence = this.#sequenceOf(id);
    return this.#entries.flatMap((entry) =>
      entry.kind === "happening" && entry.sequence > afterSequence
        ? (eventFor(entry, scope) ?? [])
        : [],
    );
  }

  /**
   * Yields serialized events: first those retained after `id`, or all, and then live ones. A slow reader misses
   * frames that newer ones have replaced.
   */
  async *follow(
    id: string | undefined,
    signal: AbortSignal,
    scope: QueueScope = "all",
  ): AsyncIterable<string> {
    let afterSequence = this.#sequenceOf(id);
    while (!signal.aborted) {
      let text = "";
      for (const entry of this.#entriesAfter(afterSequence)) {
        text += textFor(entry, scope);
        afterSequence = entry.sequence;
        if (text.length >= MAX_WRITE_LENGTH) break;
      }
      if (text === "") await this.#waitForEntry(signal);
      else yield text;
    }
  }

  #nextId(): { readonly sequence: number; readonly id: string } {
    this.#sequence += 1;
    return { sequence: this.#sequence, id: `${this.#epoch}-${this.#sequence}` };
  }

  /** An ID from another gateway or an earlier process counts as 0. */
  #sequenceOf(id: string | undefined): number {
    const [, epoch, sequence] = OVERVIEW_ID.exec(id ?? "") ?? [];
    return epoch === this.#epoch ? Number(sequence) : 0;
  }

  #add(entry: Entry): void {
    this.#entries.push(entry);
    this.#evictOld();
    for (const wake of this.#readers) wake();
  }

  #evictOld(): void {
    const oldestMs = Date.now() - RETENTION_MS;
    for (;;) {
      const [first] = this.#entries;
      const isOverLimit =
        this.#eventCount > MAX_EVENTS || this.#entries.length > MAX_EVENTS + MAX_FRAMES;
      if (first === undefined || this.#entries.length === 1) return;
      if (!isOverLimit && first.atMs >= oldestMs) return;
      if (first.kind === "happening") this.#eventCount -= 1;
      this.#entries.shift();
    }
  }

  #entriesAfter(sequence: number): readonly Entry[] {
    const first = this.#entries.findLastIndex((entry) => entry.sequence <= sequence);
    return this.#entries.slice(first + 1);
  }

  #waitForEntry(signal: AbortSignal): Promise<void> {
    return new Promise((resolve) => {
      const wake = (): void => {
        this.#readers.delete(wake);
        signal.removeEventListener("abort", wake);
        resolve();
      };
      this.#readers.add(wake);
      signal.addEventListener("abort", wake, { once: true });
    });
  }
}

function eventText(kind: "frame" | "happening", content: Frame | OverviewEvent): string {
  return `id: ${content.id}\nevent: ${kind}\ndata: ${JSON.stringify(content)}\n\n`;
}

function eventFor(
  { event, queues, forScoped }: Entry & { kind: "happening" },
  scope: QueueScope,
): OverviewEvent | undefined {
  if (workerVisibility(queues, scope) === "hidden") return undefined;
  return scope === "all" ? event : { ...event, ...forScoped };
}

function withinScope(frame: Frame, workerQueues: readonly Queues[], scope: QueueScope): Frame {
  if (scope === "all") return frame;
  const workers = (frame.workers ?? []).flatMap((worker, at) => {
    const visibility = workerVisibility(workerQueues[at] ?? [], scope);
    return visibility === "hidden"
      ? []
      : visibility === "own"
        ? worker
        : { ...worker, heldTypes: [] };
  });
  const findings = frame.health.reasons.map(visibleFinding);
  const reasons = [...new Map(findings.map((one) => [one.message, one])).values()];
  return {
    ...frame,
    workers,
    health: { ...frame.health, reasons },
    redis: visibleRedis(frame.redis),
  };
}

function textFor(entry: Entry, scope: QueueScope): string {
  const { text } = entry;
  if (scope === "all") return text;
  if (entry.kind === "happening") {
    const event = eventFor(entry, scope);
    return event === undefined ? "" : eventText("happening", event);
  }
  // Only the text of a frame is retained.
  const frame = JSON.parse(text.slice(text.indexOf("{"))) as Frame;
  return eventText("frame", withinScope(frame, entry.workerQueues, scope));
}
