// Builds the mesh overview. It follows every node, polls the leader, and merges frames and events into one
// timeline. It runs continuously, so that the last ten minutes are always available.
import type { NodeStanding } from "../../gen/mesh/v1/node_watch.js";
import { MAX_PEERS } from "../../rpc/calls/fixed-limits.js";
import { wireActiveRule } from "../../rpc/links/link-rule-codec.js";
import type { LinkTable } from "../../rpc/links/link-table.js";
import { ClientPool, type ClientPoolOptions } from "../../rpc/transport/client-pool.js";
import type { Mesh, Registry } from "../mesh.js";
import type { ProcessControl } from "../process-control.js";
import { buildFrame, type FollowedNode, leadershipOf } from "./build-frame.js";
import { differences, type Finding } from "./differences.js";
import type { FrameContent, EventContent, Rates } from "../../contract/resources/overview.js";
import { type ReceivedEvent, NodeFollower } from "./node-follower.js";
import { findingTelling } from "./sentences.js";
import { Survey, type Surveyed } from "./survey.js";
import { Timeline, Unsettled } from "./timeline.js";

/** Minimum interval between frames. */
const FRAMES_APART_MS = 250;
/** Polling interval for changes that no node reports, such as a node going silent. */
const LOOK_MS = 1_000;
/** Maximum interval between frames, so that they double as heartbeats. */
const LIFE_SIGN_MS = 5_000;

export interface OverviewOptions {
  readonly mesh: Pick<Mesh, "cluster" | "workers"> & { nodes(): ReadonlyMap<string, string> };
  readonly directory: Registry;
  /** Options for the connections to the nodes, except the limit on their number. */
  readonly connections: Omit<ClientPoolOptions, "maxPeers">;
  /** Set if link fault injection is enabled. */
  readonly table: LinkTable | undefined;
  /** Set if node processes can be frozen and killed. */
  readonly processes?: Pick<ProcessControl, "held" | "onHeld"> | undefined;
  /** Whether this gateway is read-only. Default: false. */
  readonly readOnly?: boolean;
  /** Returns a current or upcoming problem with the gateway's certificate. */
  readonly certificateTrouble?: (() => string | undefined) | undefined;
}

export class Overview {
  readonly #options: OverviewOptions;
  readonly timeline = new Timeline();
  readonly #pool: ClientPool;
  readonly #followers = new Map<string, NodeFollower>();
  readonly #survey: Survey;
  readonly #rates = new TaskRates();
  readonly #unsettled = new Unsettled();
  /** When each process was frozen, killed or released, in milliseconds since the epoch. */
  readonly #heldChangesAtMs = new Map<string, number>();
  #last: FrameContent | undefined;
  #toldNews = "";
  #toldAtMs = Number.NEGATIVE_INFINITY;
  #timer: NodeJS.Timeout | undefined;
  #soon: NodeJS.Timeout | undefined;

  constructor(options: OverviewOptions) {
    this.#options = options;
    this.#pool = new ClientPool({ ...options.connections, maxPeers: MAX_PEERS });
    this.#survey = new Survey(options.mesh);
    options.processes?.onHeld(() => this.#heldChanged());
  }

  /** Starts following current and future nodes. */
  start(): void {
    this.#timer ??= setInterval(() => this.#look(), LOOK_MS);
  }

  /** Stops following nodes. The timeline is kept. */
  stop(): void {
    clearInterval(this.#timer);
    clearTimeout(this.#soon);
    this.#timer = undefined;
    for (const follower of this.#followers.values()) follower.stop();
    this.#followers.clear();
    this.#pool.close();
  }

  /** Records the time of the change, because other nodes may react before the next frame shows it. */
  #heldChanged(): void {
    const shown = new Map(this.#last?.nodes.map(({ id, state }) => [id, state]));
    const atMs = Date.now();
    for (const id of this.#followers.keys()) {
      const state = shown.get(id);
      const wasHeld = state === "frozen" || state === "stopped" ? state : undefined;
      if (wasHeld === this.#options.processes?.held.get(id)) this.#heldChangesAtMs.delete(id);
      else if (!this.#heldChangesAtMs.has(id)) this.#heldChangesAtMs.set(id, atMs);
    }
    this.#lookSoon();
  }

  /** Schedules a frame. Updates that arrive in the meantime share it. */
  #lookSoon(): void {
    if (this.#timer === undefined) return;
    this.#soon ??= setTimeout(() => this.#look(), FRAMES_APART_MS);
  }

  #look(): void {
    clearTimeout(this.#soon);
    this.#soon = undefined;
    this.#followKnown();
    const nodes = [...this.#followers].map(([id, follower]): FollowedNode => {
      const { address, standing } = follower;
      const held = this.#options.processes?.held.get(id);
      return { id, address, standing, silentForMs: follower.silentForMs(), held };
    });
    const { term, leaderId } = leadershipOf(nodes);
    const leader = this.#followers.get(leaderId ?? "");
    const silent = nodes.filter(({ silentForMs }) => silentForMs !== undefined);
    const applied = leader?.standing?.log?.applied ?? 0;
    this.#survey.maybeBegin(`${term} ${leaderId ?? ""} ${applied} ${silent.length}`);
    if (this.#survey.latest !== undefined) {
      const rates = this.#rates.after(leader?.standing, leader?.process ?? 0, performance.now());
      this.#tell(this.#frameOf(nodes, this.#survey.latest, rates));
    }
    for (const happening of this.#unsettled.take()) this.timeline.addEvent(happening);
    if (!this.#unsettled.isEmpty) this.#lookSoon();
  }

  #frameOf(nodes: readonly FollowedNode[], survey: Surveyed, rates: Rates): FrameContent {
    const { table, directory, processes, readOnly = false } = this.#options;
    return buildFrame({
      atMs: Date.now(),
      nodes,
      survey,
      known: this.#survey.known,
      rates,
      rules: (table?.rules() ?? []).map(wireActiveRule),
      registryError: directory.redisError,
      certificateTrouble: this.#options.certificateTrouble?.(),
      chaos: { enabled: table !== undefined, processes: processes !== undefined },
      readOnly,
    });
  }

  /** Publishes the frame if it has changed or is due, and queues the events derived from it. */
  #tell(frame: FrameContent): void {
    for (const finding of this.#last === undefined ? [] : differences(this.#last, frame)) {
      this.#unsettled.add(happeningOf(finding, frame, this.#heldChangesAtMs));
    }
    this.#heldChangesAtMs.clear();
    this.#last = frame;
    const news = newsOf(frame);
    const nowMs = performance.now();
    if (news === this.#toldNews && nowMs - this.#toldAtMs < LIFE_SIGN_MS) return;
    this.#toldNews = news;
    this.#toldAtMs = nowMs;
    this.timeline.addFrame(frame, shapeOf(frame));
  }

  #followKnown(): void {
    const known = this.#options.mesh.nodes();
    for (const [id, follower] of this.#followers) {
      if (known.get(id) === follower.address) continue;
      follower.stop();
      this.#followers.delete(id);
    }
    for (const [id, address] of known) {
      if (this.#followers.has(id)) continue;
      const onHeard = (heard: readonly ReceivedEvent[]): void => {
        for (const one of heard) this.#unsettled.hear(one);
        this.#lookSoon();
      };
      this.#followers.set(id, new NodeFollower({ id, address, pool: this.#pool, onHeard }));
    }
  }
}

function happeningOf(
  finding: Finding,
  { term, atMs: frameAtMs }: FrameContent,
  heldChangesAtMs: ReadonlyMap<string, number>,
): EventContent {
  const nodeId = "id" in finding ? finding.id : null;
  const isHeld =
    finding.kind === "frozen" || finding.kind === "killed" || finding.kind === "thawed";
  const atMs = (isHeld ? heldChangesAtMs.get(finding.id) : undefined) ?? frameAtMs;
  return { atMs, nodeId, term, ...findingTelling(finding) };
}

// Decides whether a frame is worth publishing, and whether it is worth retaining.

/** Fields that change with the passage of time alone. */
const TIMES: ReadonlySet<string> = new Set([
  "atMs",
  "silentForMs",
  "heardLeaderMsAgo",
  "leaseLeftMs",
  "clockAheadMs",
  "rttMs",
  "healsInMs",
]);

/** A fingerprint that changes with anything except those time fields. */
function newsOf(frame: FrameContent): string {
  return JSON.stringify(frame, (key, value: unknown) => (TIMES.has(key) ? undefined : value));
}

/** A fingerprint that changes with roles, states and links, but not with counters. */
function shapeOf({ term, leaderId, nodes, links, health, redis }: FrameContent): string {
  const drawn = nodes.map(({ id, role, state }) => `${id} ${role} ${state}`);
  const ways = links.map(({ from, to, state, impaired }) => {
    return `${from} ${to} ${state} ${impaired === null ? "whole" : "impaired"}`;
  });
  return [term, leaderId, health.status, redis.connected, ...drawn, ...ways].join("\n");
}

// Computes task and entry rates from the leader's counters.

/** Minimum window of a rate. A shorter one would be noisy. */
const WINDOW_MS = 1_000;
const NONE: Rates = {
  submittedPerSecond: 0,
  startedPerSecond: 0,
  completedPerSecond: 0,
  failedPerSecond: 0,
  entriesPerSecond: 0,
};

interface Sample {
  readonly atMs: number;
  /** The process that reported the counters. */
  readonly process: number;
  readonly counted: readonly [number, number, number, number, number];
}

export class TaskRates {
  #base: Sample | undefined;
  #rates = NONE;

  /**
   * Updates the rates from the leader's counters. Returns the previous rates if there is no leader.
   * @param process the leader's process; counters of different processes are not comparable
   * @param atMs monotonic
   */
  after(standing: NodeStanding | undefined, process: number, atMs: number): Rates {
    if (standing === undefined) return this.#rates;
    const { totals, log } = standing;
    const { submitted = 0, started = 0, completed = 0, failed = 0 } = totals ?? {};
    const counted = [submitted, started, completed, failed, log?.commit ?? 0] as const;
    const base = this.#base;
    if (base?.process !== process) {
      this.#base = { atMs, process, counted };
      return this.#rates;
    }
    const passedMs = atMs - base.atMs;
    if (passedMs < WINDOW_MS) return this.#rates;
    this.#base = { atMs, process, counted };
    const perSecond = (at: 0 | 1 | 2 | 3 | 4): number =>
      Math.round(((counted[at] - base.counted[at]) * 10_000) / passedMs) / 10;
    this.#rates = {
      submittedPerSecond: perSecond(0),
      startedPerSecond: perSecond(1),
      completedPerSecond: perSecond(2),
      failedPerSecond: perSecond(3),
      entriesPerSecond: perSecond(4),
    };
    return this.#rates;
  }
}
