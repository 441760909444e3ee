// Keeps the last ten minutes of the mesh's state in the browser. It is limited by age and size, so memory does
// not grow however long the page stays open.
import type {
  Frame,
  FrameLink,
  FrameNode,
  OverviewEvent,
} from "../../contract/resources/overview.js";

/** The input of a view: the mesh's state at one time, and the events up to then. */
export interface Snapshot {
  readonly frame: Frame;
  /** Oldest first. */
  readonly happenings: readonly OverviewEvent[];
  /** By the gateway's clock. */
  readonly nowMs: number;
  readonly isPast: boolean;
}

export const RETENTION_MS = 600_000;
const MAX_EVENTS = 5_000;
/** Total JSON length of all frames. A frame of a 60-node mesh has about 100 KB. */
const MAX_FRAME_CHARS = 24_000_000;
/** Offset between simultaneous events, so that a time identifies one event. */
const TIME_RESOLUTION_MS = 0.01;

/** Events closer together than this belong to one burst, such as an election. */
const BURST_GAP_MS = 1_000;
const MAX_BURST_MS = 5_000;
const CLOCK_SKEW_MS = 300;

/** A history that can be shared as a file. */
export interface Recording {
  readonly frames: readonly Frame[];
  readonly happenings: readonly OverviewEvent[];
}

interface StoredFrame {
  readonly atMs: number;
  readonly frame: Frame;
  readonly chars: number;
}

export class History {
  /** Both are sorted by time. */
  #frames: StoredFrame[] = [];
  #events: OverviewEvent[] = [];
  #chars = 0;
  /**
   * The ID prefix of the current gateway, its last accepted sequence number, and the time up to which the
   * previous gateway had reported.
   */
  #gatewayId = "";
  #lastSequence = 0;
  #knownUntilMs = Number.NEGATIVE_INFINITY;

  static of({ frames, happenings: events }: Recording): History {
    const history = new History();
    history.#frames = frames.map((frame) => ({ atMs: frame.atMs, frame, chars: 0 }));
    history.#events = [...events];
    return history;
  }

  get newest(): Frame | undefined {
    return this.#frames.at(-1)?.frame;
  }

  get oldest(): Frame | undefined {
    return this.#frames[0]?.frame;
  }

  /** Oldest first. */
  get events(): readonly OverviewEvent[] {
    return this.#events;
  }

  /** Adds a frame unless it is a duplicate. `chars` is the length of its JSON. */
  addFrame(frame: Frame, chars: number): void {
    if (!this.#isNew(frame)) return;
    const { atMs } = frame;
    // The gateway's clock was set back, so discard everything with a later time.
    if (atMs <= (this.newest?.atMs ?? 0)) this.#discardFrom(atMs);
    this.#frames.push({ atMs, frame, chars });
    this.#chars += chars;
    const expiredCount = firstAfter(this.#frames, atMs - RETENTION_MS);
    for (const dropped of this.#frames.splice(0, expiredCount)) this.#chars -= dropped.chars;
    while (this.#chars > MAX_FRAME_CHARS && this.#frames.length > 1) {
      this.#chars -= this.#frames.shift()?.chars ?? 0;
    }
  }

  /** Adds an event unless it is a duplicate. */
  addEvent(event: OverviewEvent): void {
    if (!this.#isNew(event)) return;
    let atMs = roundToResolution(event.atMs);
    while (this.#events[firstAfter(this.#events, atMs) - 1]?.atMs === atMs) {
      atMs = roundToResolution(atMs + TIME_RESOLUTION_MS);
    }
    this.#events.splice(firstAfter(this.#events, atMs), 0, { ...event, atMs });
    const expiredCount = firstAfter(this.#events, atMs - RETENTION_MS);
    this.#events.splice(0, Math.max(expiredCount, this.#events.length - MAX_EVENTS));
  }

  /**
   * The mesh's state at `atMs`, including the events up to then. An earlier time than the history covers gets
   * the oldest frame.
   */
  frameAt(atMs: number): Frame | undefined {
    const [oldest] = this.#frames;
    if (oldest === undefined || atMs < oldest.atMs) return oldest?.frame;
    const eventCount = firstAfter(this.#events, atMs);
    const baseMs = this.#timeBeforeBurst(eventCount, atMs);
    const base = this.#frames[firstAfter(this.#frames, baseMs) - 1] ?? oldest;
    // A burst that began before the oldest frame is replayed onto that frame in full.
    const fromMs = Math.min(base.atMs, baseMs);
    return this.#events
      .slice(firstAfter(this.#events, fromMs), eventCount)
      .reduce(applyEvent, base.frame);
  }

  // Events are timed by the nodes' clocks and frames by the gateway's, so a frame may already reflect an event
  // with a slightly later time. A burst of events is therefore replayed onto a frame from before it.
  #timeBeforeBurst(eventCount: number, atMs: number): number {
    let beforeBurstMs = atMs;
    for (const { atMs: eventMs } of this.#events.slice(0, eventCount).reverse()) {
      if (beforeBurstMs - eventMs > BURST_GAP_MS || atMs - eventMs > MAX_BURST_MS) break;
      beforeBurstMs = eventMs - CLOCK_SKEW_MS;
    }
    return beforeBurstMs;
  }

  /** The events up to `atMs`, oldest first. */
  eventsUntil(atMs: number): readonly OverviewEvent[] {
    return this.#events.slice(0, firstAfter(this.#events, atMs));
  }

  /** All frames, oldest first. */
  frames(): readonly Frame[] {
    return this.#frames.map(({ frame }) => frame);
  }

  // IDs have the form "gateway-number" and increase within a gateway. A different gateway resends the last
  // minutes under its own IDs.
  #isNew({ id, atMs }: Frame | OverviewEvent): boolean {
    const [gatewayId = "", sequence = ""] = id.split("-");
    if (gatewayId !== this.#gatewayId) {
      this.#gatewayId = gatewayId;
      this.#lastSequence = 0;
      this.#knownUntilMs = this.newest?.atMs ?? Number.NEGATIVE_INFINITY;
    }
    if (Number(sequence) <= this.#lastSequence) return false;
    this.#lastSequence = Number(sequence);
    const isResent = atMs <= this.#knownUntilMs && atMs > this.#knownUntilMs - RETENTION_MS;
    return !isResent;
  }

  #discardFrom(atMs: number): void {
    const frames = this.#frames.splice(firstAfter(this.#frames, atMs - TIME_RESOLUTION_MS));
    for (const { chars } of frames) this.#chars -= chars;
    this.#events.splice(firstAfter(this.#events, atMs));
  }
}

/** Rounds a time to the precision used in the URL. */
export function roundToResolution(atMs: number): number {
  return Math.round(atMs / TIME_RESOLUTION_MS) / (1 / TIME_RESOLUTION_MS);
}

/** Index of the first item later than `atMs`, in a list sorted by time. */
export function firstAfter(items: readonly { readonly atMs: number }[], atMs: number): number {
  let low = 0;
  let high = items.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    const item = items[middle];
    if (item !== undefined && item.atMs <= atMs) low = middle + 1;
    else high = middle;
  }
  return low;
}

// Reconstructs the mesh's state right after an event. A whole election can fit between two frames, so events
// are replayed onto the previous frame to give each step its own state.

/** A placeholder until the next frame reports the real lease. */
const PLACEHOLDER_LEASE_MS = 1_000;

function applyEvent(frame: Frame, event: OverviewEvent): Frame {
  const { nodeId, kind, facts } = event;
  const term = event.term ?? frame.term;
  const withNodeChange = (change: Partial<FrameNode>, id = nodeId): readonly FrameNode[] =>
    frame.nodes.map((node) => (node.id === id ? { ...node, ...change } : node));
  switch (kind) {
    case "pre-vote":
      return { ...frame, nodes: withNodeChange({ role: "pre-candidate" }) };
    case "campaign":
      return {
        ...frame,
        term,
        leaderId: term > frame.term ? null : frame.leaderId,
        nodes: withNodeChange({ role: "candidate", term, votedFor: nodeId }),
      };
    case "vote":
      return facts["isGiven"] === true && facts["onTrial"] !== true
        ? { ...frame, nodes: withNodeChange({ term, votedFor: textOf(facts["candidate"]) }) }
        : frame;
    case "leader":
      return { ...frame, term, leaderId: nodeId, nodes: withNodeChange({ role: "leader", term }) };
    case "step-down": {
      const leaderId = frame.leaderId === nodeId ? null : frame.leaderId;
      return { ...frame, leaderId, nodes: withNodeChange({ role: "follower" }) };
    }
    case "lease-gained":
      return {
        ...frame,
        nodes: withNodeChange({ state: "active", leaseLeftMs: PLACEHOLDER_LEASE_MS }),
      };
    case "lease-lost":
      return { ...frame, nodes: withNodeChange({ leaseLeftMs: 0 }) };
    case "process":
      return { ...frame, nodes: withNodeChange(nodeChangeOf(facts["kind"])) };
    case "health":
      return { ...frame, health: healthAfter(facts) };
    case "redis":
      return { ...frame, redis: { ...frame.redis, connected: facts["connected"] === true } };
    case "link":
      return { ...frame, links: linksAfter(frame.links, facts) };
    default:
      return frame;
  }
}

function healthAfter(facts: OverviewEvent["facts"]): Frame["health"] {
  const { status, reason } = facts;
  const reasons = typeof reason === "string" ? [{ code: "", message: reason }] : [];
  return { status: status as Frame["health"]["status"], reasons };
}

/** @param kind the kind of a finding in src/gateway/overview/differences.ts */
function nodeChangeOf(kind: unknown): Partial<FrameNode> {
  switch (kind) {
    case "killed":
      return { state: "stopped", role: "unknown" };
    case "frozen":
      return { state: "frozen" };
    case "silent":
      return { state: "silent" };
    default:
      return { state: "active" };
  }
}

function linksAfter(
  links: readonly FrameLink[],
  facts: OverviewEvent["facts"],
): readonly FrameLink[] {
  const { from, to, both, cut } = facts;
  const delayMs = Number(facts["delayMs"]);
  const jitterMs = Number(facts["jitterMs"]);
  const loss = Number(facts["loss"]);
  const impairment = { cut: cut === true, delayMs, jitterMs, loss, healsInMs: null };
  const isHealthy = cut !== true && delayMs + jitterMs + loss === 0;
  return links.map((link) => {
    const isSameLink = link.from === from && link.to === to;
    const isReverseLink = both === true && link.from === to && link.to === from;
    return isSameLink || isReverseLink
      ? { ...link, impaired: isHealthy ? null : impairment }
      : link;
  });
}

const textOf = (value: unknown): string | null => (typeof value === "string" ? value : null);
