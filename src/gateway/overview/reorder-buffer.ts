// Buffers events from several nodes until they can be ordered, because each node reports with a delay.
import type { LinkRule } from "../../gen/mesh/v1/chaos_service.js";
import { describeLinkChange, describeNodeEvent } from "./event-descriptions.js";
import type { ReceivedEvent } from "./node-follower.js";
import type { ScopedEvent } from "./timeline.js";

/** How long events are buffered. By then, every connected node has reported its earlier events. */
const REORDER_DELAY_MS = 600;

interface BufferedEvent {
  readonly receivedAtMs: number;
  readonly content: ScopedEvent;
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
  add(content: ScopedEvent, rule?: LinkRule): void {
    this.#buffered.push({ receivedAtMs: performance.now(), content, rule });
  }

  /** Removes and returns, in order, the events that no earlier event can still precede. */
  takeReady(nowMs = performance.now()): readonly ScopedEvent[] {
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
