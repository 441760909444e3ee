// Keeps the last ten minutes of frames and events in one sequence, with IDs from which a client can resume.
// Each is serialized once, however many clients read it.
import type { LinkRule } from "../../gen/mesh/v1/chaos_service.js";
import type {
  Frame,
  FrameContent,
  OverviewEvent,
  EventContent,
} from "../../contract/resources/overview.js";
import type { ReceivedEvent } from "./node-follower.js";
import { describeLinkChange, describeNodeEvent } from "./event-descriptions.js";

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

type Entry = {
  readonly sequence: number;
  readonly atMs: number;
  /** The serialized server-sent event. */
  readonly text: string;
} & (
  | { readonly kind: "happening"; readonly event: OverviewEvent }
  /** A frame is always retained if its `shape` differs from the previous one's. */
  | { readonly kind: "frame"; readonly topologyFingerprint: string }
);

export class Timeline {
  /** Distinguishes this process's IDs from those of other gateways. */
  readonly #epoch = Date.now().toString(36);
  readonly #readers = new Set<() => void>();
  #entries: Entry[] = [];
  #sequence = 0;
  #eventCount = 0;
  #frame: Frame | undefined;
  #readAtMs = performance.now();

  /** Whether a client is waiting for frames, or has read one recently. */
  get isWatched(): boolean {
    return this.#readers.size > 0 || performance.now() - this.#readAtMs < WATCHED_FOR_MS;
  }

  /** The latest frame. Undefined before the first. */
  get frame(): Frame | undefined {
    this.#readAtMs = performance.now();
    return this.#frame;
  }

  /** Adds a frame and assigns its ID. */
  addFrame(content: FrameContent, topologyFingerprint: string): void {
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
    this.#add({
      kind: "frame",
      sequence,
      atMs: frame.atMs,
      topologyFingerprint,
      text: eventText("frame", frame),
    });
  }

  /** Adds an event and assigns its ID. */
  addEvent(content: EventContent): void {
    const { sequence, id } = this.#nextId();
    const event = { id, ...content };
    const text = eventText("happening", event);
    this.#eventCount += 1;
    this.#add({ kind: "happening", sequence, atMs: event.atMs, event, text });
  }

  /** The retained events after `id`, or all of them. */
  eventsAfter(id: string | undefined): readonly OverviewEvent[] {
    const afterSequence = this.#sequenceOf(id);
    return this.#entries.flatMap((entry) =>
      entry.kind === "happening" && entry.sequence > afterSequence ? [entry.event] : [],
    );
  }

  /**
   * Yields serialized events: first those retained after `id`, or all, and then live ones. A slow reader misses
   * frames that newer ones have replaced.
   */
  async *follow(id: string | undefined, signal: AbortSignal): AsyncIterable<string> {
    let afterSequence = this.#sequenceOf(id);
    while (!signal.aborted) {
      let text = "";
      for (const entry of this.#entriesAfter(afterSequence)) {
        text += entry.text;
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

// Buffers events from several nodes until they can be ordered, because each node reports with a delay.

/** How long events are buffered. By then, every connected node has reported its earlier events. */
const REORDER_DELAY_MS = 600;

interface BufferedEvent {
  readonly receivedAtMs: number;
  readonly content: EventContent;
  /** Set if a link was impaired or healed. */
  readonly rule: LinkRule | undefined;
}

export class ReorderBuffer {
  #buffered: BufferedEvent[] = [];

  get isEmpty(): boolean {
    return this.#buffered.length === 0;
  }

  /** Adds an event that a node reported. */
  addNodeEvent({ nodeId, event, atMs }: ReceivedEvent): void {
    const { term, kind } = event;
    const description = describeNodeEvent(nodeId, event);
    if (description === undefined) return;
    const rule = kind?.$case === "linkChanged" ? kind.value.rule : undefined;
    this.add({ atMs, nodeId: rule === undefined ? nodeId : null, term, ...description }, rule);
  }

  /** Adds an event that is already described, such as one that the gateway detected. */
  add(content: EventContent, rule?: LinkRule): void {
    this.#buffered.push({ receivedAtMs: performance.now(), content, rule });
  }

  /** Removes and returns, in order, the events that no earlier event can still precede. */
  takeReady(nowMs = performance.now()): readonly EventContent[] {
    const settled = this.#buffered.filter(
      ({ receivedAtMs }) => receivedAtMs <= nowMs - REORDER_DELAY_MS,
    );
    if (settled.length === 0) return [];
    const untilMs = Math.max(...settled.map(({ content }) => content.atMs));
    const ready = this.#buffered.filter(({ content }) => content.atMs <= untilMs);
    this.#buffered = this.#buffered.filter(({ content }) => content.atMs > untilMs);
    ready.sort((a, b) => a.content.atMs - b.content.atMs);
    return mergeLinkEvents(ready).map(({ content }) => content);
  }
}

/** Merges identical changes to both directions of a link into one event. */
function mergeLinkEvents(events: readonly BufferedEvent[]): readonly BufferedEvent[] {
  const merged = new Set<BufferedEvent>();
  return events.flatMap((event) => {
    const { rule, content } = event;
    if (rule === undefined) return [event];
    if (merged.has(event)) return [];
    const reverse = events.find((other) => !merged.has(other) && isReverseOf(rule, other.rule));
    if (reverse === undefined) return [event];
    merged.add(reverse);
    return [{ ...event, content: { ...content, ...describeLinkChange(rule, true) } }];
  });
}

function isReverseOf(rule: LinkRule, other: LinkRule | undefined): boolean {
  if (other === undefined || other.from !== rule.to || other.to !== rule.from) return false;
  return (
    describeLinkChange({ ...other, from: rule.from, to: rule.to }).text ===
    describeLinkChange(rule).text
  );
}
