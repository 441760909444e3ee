// Keeps the last ten minutes of frames and events in one sequence, with IDs from which a client can resume.
// Each is serialized once, however many clients read it.
import type { LinkRule } from "../../gen/mesh/v1/chaos_service.js";
import type {
  Frame,
  FrameContent,
  Happening,
  EventContent,
} from "../../contract/resources/overview.js";
import type { ReceivedEvent } from "./node-follower.js";
import { linkTelling, nodeTelling } from "./sentences.js";

const KEPT_MS = 600_000;
const MAX_NODE_EVENTS = 2_000;
/** Frames that differ only in counters are retained this far apart. Live clients get all of them. */
const FRAMES_APART_MS = 2_000;
const MAX_FRAMES = 1_000;
/** Maximum text per write, because unread text is buffered separately for each reader. */
const MAX_TEXT = 65_536;
/** The format of overview IDs. */
export const OVERVIEW_ID = /^([0-9a-z]{1,12})-(\d{1,15})$/;

type Entry = {
  readonly number: number;
  readonly atMs: number;
  /** The serialized server-sent event. */
  readonly text: string;
} & (
  | { readonly kind: "happening"; readonly happening: Happening }
  /** A frame is always retained if its `shape` differs from the previous one's. */
  | { readonly kind: "frame"; readonly shape: string }
);

export class Timeline {
  /** Distinguishes this process's IDs from those of other gateways. */
  readonly #epoch = Date.now().toString(36);
  readonly #readers = new Set<() => void>();
  #entries: Entry[] = [];
  #number = 0;
  #happenings = 0;
  #frame: Frame | undefined;

  /** The latest frame. Undefined before the first. */
  get frame(): Frame | undefined {
    return this.#frame;
  }

  /** Adds a frame and assigns its ID. */
  addFrame(content: FrameContent, shape: string): void {
    const { number, id } = this.#next();
    const frame = { id, ...content };
    const [last, beforeLast] = [this.#lastFrame(0), this.#lastFrame(1)];
    const isKept =
      last === undefined ||
      beforeLast === undefined ||
      last.shape !== beforeLast.shape ||
      last.shape !== shape ||
      // The difference is negative if the clock was set back.
      Math.abs(last.atMs - beforeLast.atMs) >= FRAMES_APART_MS;
    if (!isKept) this.#entries.splice(this.#entries.lastIndexOf(last), 1);
    this.#frame = frame;
    this.#add({ kind: "frame", number, atMs: frame.atMs, shape, text: eventText("frame", frame) });
  }

  /** Adds an event and assigns its ID. */
  addEvent(content: EventContent): void {
    const { number, id } = this.#next();
    const happening = { id, ...content };
    const text = eventText("happening", happening);
    this.#happenings += 1;
    this.#add({ kind: "happening", number, atMs: happening.atMs, happening, text });
  }

  /** The retained events after `id`, or all of them. */
  happeningsAfter(id: string | undefined): readonly Happening[] {
    const after = this.#numberOf(id);
    return this.#entries.flatMap((entry) =>
      entry.kind === "happening" && entry.number > after ? [entry.happening] : [],
    );
  }

  /**
   * Yields serialized events: first those retained after `id`, or all, and then live ones. A slow reader misses
   * frames that newer ones have replaced.
   */
  async *follow(id: string | undefined, signal: AbortSignal): AsyncIterable<string> {
    let after = this.#numberOf(id);
    while (!signal.aborted) {
      let text = "";
      for (const entry of this.#entriesAfter(after)) {
        text += entry.text;
        after = entry.number;
        if (text.length >= MAX_TEXT) break;
      }
      if (text === "") await this.#changed(signal);
      else yield text;
    }
  }

  #next(): { readonly number: number; readonly id: string } {
    this.#number += 1;
    return { number: this.#number, id: `${this.#epoch}-${this.#number}` };
  }

  /** An ID from another gateway or an earlier process counts as 0. */
  #numberOf(id: string | undefined): number {
    const [, epoch, number] = OVERVIEW_ID.exec(id ?? "") ?? [];
    return epoch === this.#epoch ? Number(number) : 0;
  }

  #add(entry: Entry): void {
    this.#entries.push(entry);
    this.#forgetOld();
    for (const wake of this.#readers) wake();
  }

  #forgetOld(): void {
    const oldestMs = Date.now() - KEPT_MS;
    for (;;) {
      const [first] = this.#entries;
      const isOver =
        this.#happenings > MAX_NODE_EVENTS || this.#entries.length > MAX_NODE_EVENTS + MAX_FRAMES;
      if (first === undefined || this.#entries.length === 1) return;
      if (!isOver && first.atMs >= oldestMs) return;
      if (first.kind === "happening") this.#happenings -= 1;
      this.#entries.shift();
    }
  }

  #entriesAfter(number: number): readonly Entry[] {
    const first = this.#entries.findLastIndex((entry) => entry.number <= number);
    return this.#entries.slice(first + 1);
  }

  #lastFrame(before: 0 | 1): Extract<Entry, { kind: "frame" }> | undefined {
    let left: number = before;
    for (let at = this.#entries.length - 1; at >= 0; at -= 1) {
      const entry = this.#entries[at];
      if (entry?.kind !== "frame") continue;
      if (left === 0) return entry;
      left -= 1;
    }
    return undefined;
  }

  #changed(signal: AbortSignal): Promise<void> {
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

function eventText(kind: "frame" | "happening", content: Frame | Happening): string {
  return `id: ${content.id}\nevent: ${kind}\ndata: ${JSON.stringify(content)}\n\n`;
}

// Buffers events from several nodes until they can be ordered, because each node reports with a delay.

/** How long events are buffered. By then, every connected node has reported its earlier events. */
const SETTLE_MS = 600;

interface Waiting {
  readonly heardAtMs: number;
  readonly content: EventContent;
  /** Set if a link was impaired or healed. */
  readonly rule: LinkRule | undefined;
}

export class Unsettled {
  #waiting: Waiting[] = [];

  get isEmpty(): boolean {
    return this.#waiting.length === 0;
  }

  /** Adds an event that a node reported. */
  hear({ nodeId, happening, atMs }: ReceivedEvent): void {
    const { term, kind } = happening;
    const telling = nodeTelling(nodeId, happening);
    if (telling === undefined) return;
    const rule = kind?.$case === "linkChanged" ? kind.value.rule : undefined;
    this.#add({ atMs, nodeId: rule === undefined ? nodeId : null, term, ...telling }, rule);
  }

  /** Adds an event that the gateway detected. */
  add(content: EventContent): void {
    this.#add(content, undefined);
  }

  /** Removes and returns, in order, the events that no earlier event can still precede. */
  take(nowMs = performance.now()): readonly EventContent[] {
    const settled = this.#waiting.filter(({ heardAtMs }) => heardAtMs <= nowMs - SETTLE_MS);
    if (settled.length === 0) return [];
    const untilMs = Math.max(...settled.map(({ content }) => content.atMs));
    const taken = this.#waiting.filter(({ content }) => content.atMs <= untilMs);
    this.#waiting = this.#waiting.filter(({ content }) => content.atMs > untilMs);
    taken.sort((a, b) => a.content.atMs - b.content.atMs);
    return joinedLinks(taken).map(({ content }) => content);
  }

  #add(content: EventContent, rule: LinkRule | undefined): void {
    this.#waiting.push({ heardAtMs: performance.now(), content, rule });
  }
}

/** Merges identical changes to both directions of a link into one event. */
function joinedLinks(all: readonly Waiting[]): readonly Waiting[] {
  const joined = new Set<Waiting>();
  return all.flatMap((one) => {
    const { rule, content } = one;
    if (rule === undefined) return [one];
    if (joined.has(one)) return [];
    const back = all.find((other) => !joined.has(other) && isWayBack(rule, other.rule));
    if (back === undefined) return [one];
    joined.add(back);
    return [{ ...one, content: { ...content, ...linkTelling(rule, true) } }];
  });
}

function isWayBack(rule: LinkRule, other: LinkRule | undefined): boolean {
  if (other === undefined || other.from !== rule.to || other.to !== rule.from) return false;
  return linkTelling({ ...other, from: rule.from, to: rule.to }).text === linkTelling(rule).text;
}
