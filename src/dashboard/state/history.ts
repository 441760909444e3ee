// The last ten minutes of the mesh, as the browser keeps them: bounded in time and in size, so that a page
// that stays open for a week takes no more memory than one of an hour.
import type { Frame, FrameLink, FrameNode, Happening } from "../../contract/resources/overview.js";

/** What a view shows: the mesh at one time, and what had happened until then. */
export interface Moment {
  readonly frame: Frame;
  /** Oldest first. */
  readonly happenings: readonly Happening[];
  /** By the gateway's clock. */
  readonly nowMs: number;
  readonly isPast: boolean;
}

export const KEPT_MS = 600_000;
const MAX_NODE_EVENTS = 5_000;
/** Of JSON, all frames together; a mesh of 60 nodes has frames of some 100 KB. */
const MAX_FRAME_CHARS = 24_000_000;
/** Between two happenings of the same time, so that a time names one of them. */
const APART_MS = 0.01;

/** Happenings that follow one another within this are of one flurry, such as an election. */
const FLURRY_GAP_MS = 1_000;
const MAX_FLURRY_MS = 5_000;
const CLOCKS_DIFFER_MS = 300;

/** What one browser hands to another as a file. */
export interface Recording {
  readonly frames: readonly Frame[];
  readonly happenings: readonly Happening[];
}

interface KeptFrame {
  readonly atMs: number;
  readonly frame: Frame;
  readonly chars: number;
}

export class History {
  /** Both are sorted by time. */
  #frames: KeptFrame[] = [];
  #happenings: Happening[] = [];
  #chars = 0;
  /** The gateway that tells at present, by its part of the ids, the last number of its own that was taken in, and until when another one had told before it. */
  #gateway = "";
  #number = 0;
  #knownUntilMs = Number.NEGATIVE_INFINITY;

  static of({ frames, happenings }: Recording): History {
    const history = new History();
    history.#frames = frames.map((frame) => ({ atMs: frame.atMs, frame, chars: 0 }));
    history.#happenings = [...happenings];
    return history;
  }

  get newest(): Frame | undefined {
    return this.#frames.at(-1)?.frame;
  }

  get oldest(): Frame | undefined {
    return this.#frames[0]?.frame;
  }

  /** Oldest first. */
  get happenings(): readonly Happening[] {
    return this.#happenings;
  }

  /** Adds a frame, unless it was told before. `chars` is the length of its JSON. */
  addFrame(frame: Frame, chars: number): void {
    if (!this.#isNew(frame)) return;
    const { atMs } = frame;
    // The gateway's clock was set back: what it had said of the time to come is wrong.
    if (atMs <= (this.newest?.atMs ?? 0)) this.#forgetFrom(atMs);
    this.#frames.push({ atMs, frame, chars });
    this.#chars += chars;
    const recent = firstAfter(this.#frames, atMs - KEPT_MS);
    for (const dropped of this.#frames.splice(0, recent)) this.#chars -= dropped.chars;
    while (this.#chars > MAX_FRAME_CHARS && this.#frames.length > 1) {
      this.#chars -= this.#frames.shift()?.chars ?? 0;
    }
  }

  /** Adds a happening, unless it was told before. */
  addEvent(happening: Happening): void {
    if (!this.#isNew(happening)) return;
    let atMs = addressable(happening.atMs);
    while (this.#happenings[firstAfter(this.#happenings, atMs) - 1]?.atMs === atMs) {
      atMs = addressable(atMs + APART_MS);
    }
    this.#happenings.splice(firstAfter(this.#happenings, atMs), 0, { ...happening, atMs });
    const recent = firstAfter(this.#happenings, atMs - KEPT_MS);
    this.#happenings.splice(0, Math.max(recent, this.#happenings.length - MAX_NODE_EVENTS));
  }

  /** The mesh as it was then, with what had happened until then; the oldest frame for a time before it. */
  frameAt(atMs: number): Frame | undefined {
    const [oldest] = this.#frames;
    if (oldest === undefined || atMs < oldest.atMs) return oldest?.frame;
    const until = firstAfter(this.#happenings, atMs);
    const baseMs = this.#quietBefore(until, atMs);
    const base = this.#frames[firstAfter(this.#frames, baseMs) - 1] ?? oldest;
    // A flurry that began before the oldest frame is drawn onto that one, whole.
    const fromMs = Math.min(base.atMs, baseMs);
    return replay(base.frame, this.#happenings.slice(firstAfter(this.#happenings, fromMs), until));
  }

  // Happenings are timed by the clocks of nodes, frames by the gateway's: a frame may know already what is told
  // to have happened a moment later. So a flurry of happenings is drawn onto a frame from before it.
  #quietBefore(until: number, atMs: number): number {
    let quietMs = atMs;
    for (const { atMs: beforeMs } of this.#happenings.slice(0, until).reverse()) {
      if (quietMs - beforeMs > FLURRY_GAP_MS || atMs - beforeMs > MAX_FLURRY_MS) break;
      quietMs = beforeMs - CLOCKS_DIFFER_MS;
    }
    return quietMs;
  }

  /** What had happened until then, oldest first. */
  happeningsUntil(atMs: number): readonly Happening[] {
    return this.#happenings.slice(0, firstAfter(this.#happenings, atMs));
  }

  /** All frames, oldest first. */
  frames(): readonly Frame[] {
    return this.#frames.map(({ frame }) => frame);
  }

  // Ids are "gateway-number", in the order in which a gateway tells. Another gateway tells the last minutes
  // again, in words of its own.
  #isNew({ id, atMs }: Frame | Happening): boolean {
    const [gateway = "", number = ""] = id.split("-");
    if (gateway !== this.#gateway) {
      this.#gateway = gateway;
      this.#number = 0;
      this.#knownUntilMs = this.newest?.atMs ?? Number.NEGATIVE_INFINITY;
    }
    if (Number(number) <= this.#number) return false;
    this.#number = Number(number);
    const isToldAgain = atMs <= this.#knownUntilMs && atMs > this.#knownUntilMs - KEPT_MS;
    return !isToldAgain;
  }

  #forgetFrom(atMs: number): void {
    const frames = this.#frames.splice(firstAfter(this.#frames, atMs - APART_MS));
    for (const { chars } of frames) this.#chars -= chars;
    this.#happenings.splice(firstAfter(this.#happenings, atMs));
  }
}

/** A time as the page's address has it. */
export function addressable(atMs: number): number {
  return Math.round(atMs / APART_MS) / (1 / APART_MS);
}

/** Position of the first item that is later than `atMs`, in a list that is sorted by time. */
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

// The mesh right after a happening. Frames are a moment apart, and an election is over within one: what
// happened since the frame is put into it, so that each step back or forward has its own picture.

/** The next frame tells how long a lease is. */
const FRESH_LEASE_MS = 1_000;

/** `frame` with what happened after it, oldest first. */
function replay(frame: Frame, happenings: readonly Happening[]): Frame {
  return happenings.reduce(afterOne, frame);
}

function afterOne(frame: Frame, happening: Happening): Frame {
  const { nodeId, kind, facts } = happening;
  const term = happening.term ?? frame.term;
  const nodeBecomes = (change: Partial<FrameNode>, id = nodeId): readonly FrameNode[] =>
    frame.nodes.map((node) => (node.id === id ? { ...node, ...change } : node));
  switch (kind) {
    case "pre-vote":
      return { ...frame, nodes: nodeBecomes({ role: "pre-candidate" }) };
    case "campaign":
      return {
        ...frame,
        term,
        leaderId: term > frame.term ? null : frame.leaderId,
        nodes: nodeBecomes({ role: "candidate", term, votedFor: nodeId }),
      };
    case "vote":
      return facts["isGiven"] === true && facts["onTrial"] !== true
        ? { ...frame, nodes: nodeBecomes({ term, votedFor: textOf(facts["candidate"]) }) }
        : frame;
    case "leader":
      return { ...frame, term, leaderId: nodeId, nodes: nodeBecomes({ role: "leader", term }) };
    case "step-down": {
      const leaderId = frame.leaderId === nodeId ? null : frame.leaderId;
      return { ...frame, leaderId, nodes: nodeBecomes({ role: "follower" }) };
    }
    case "lease-gained":
      return { ...frame, nodes: nodeBecomes({ state: "active", leaseLeftMs: FRESH_LEASE_MS }) };
    case "lease-lost":
      return { ...frame, nodes: nodeBecomes({ leaseLeftMs: 0 }) };
    case "process":
      return { ...frame, nodes: nodeBecomes(processAfter(facts["kind"])) };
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

function healthAfter(facts: Happening["facts"]): Frame["health"] {
  const { status, reason } = facts;
  const reasons = typeof reason === "string" ? [{ code: "", message: reason }] : [];
  return { status: status as Frame["health"]["status"], reasons };
}

/** @param kind of a finding of src/gateway/overview/differences.ts */
function processAfter(kind: unknown): Partial<FrameNode> {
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

function linksAfter(links: readonly FrameLink[], facts: Happening["facts"]): readonly FrameLink[] {
  const { from, to, both, cut } = facts;
  const [delayMs, jitterMs, loss] = [facts["delayMs"], facts["jitterMs"], facts["loss"]].map(
    Number,
  );
  const impairment = {
    cut: cut === true,
    delayMs: delayMs ?? 0,
    jitterMs: jitterMs ?? 0,
    loss: loss ?? 0,
    healsInMs: null,
  };
  const isWhole = cut !== true && (delayMs ?? 0) + (jitterMs ?? 0) + (loss ?? 0) === 0;
  return links.map((link) => {
    const isIt = link.from === from && link.to === to;
    const isItsWayBack = both === true && link.from === to && link.to === from;
    return isIt || isItsWayBack ? { ...link, impaired: isWhole ? null : impairment } : link;
  });
}

const textOf = (value: unknown): string | null => (typeof value === "string" ? value : null);
