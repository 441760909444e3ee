// The mesh summed up: follows every node, asks the leader, and tells frames and happenings in one order. Goes on
// all the time, so that the last ten minutes are there when somebody looks.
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

/** Time between two frames, at least. */
const FRAMES_APART_MS = 250;
/** How often is looked for what nobody tells, such as a node's silence. */
const LOOK_MS = 1_000;
/** A frame comes at least so often, as a sign of life. */
const LIFE_SIGN_MS = 5_000;

export interface OverviewOptions {
  readonly mesh: Pick<Mesh, "cluster" | "workers"> & { nodes(): ReadonlyMap<string, string> };
  readonly directory: Registry;
  /** Of the connections to the nodes, past the bound on their number. */
  readonly connections: Omit<ClientPoolOptions, "maxPeers">;
  /** Where links may be impaired on purpose. */
  readonly table: LinkTable | undefined;
  /** Where processes of nodes may be frozen and killed on purpose. */
  readonly processes?: Pick<ProcessControl, "held" | "onHeld"> | undefined;
  /** Whether this gateway only shows. Default: false. */
  readonly readOnly?: boolean;
  /** What is wrong with the certificate of the gateway, or soon will be. */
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
  /** Since when processes are frozen or down on purpose, or no longer are, milliseconds since the epoch. */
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

  /** Begins to follow the nodes that are known, and those that become known. */
  start(): void {
    this.#timer ??= setInterval(() => this.#look(), LOOK_MS);
  }

  /** Follows nobody any more; what is remembered stays. */
  stop(): void {
    clearInterval(this.#timer);
    clearTimeout(this.#soon);
    this.#timer = undefined;
    for (const follower of this.#followers.values()) follower.stop();
    this.#followers.clear();
    this.#pool.close();
  }

  /** The frame that shows it is a moment later, and others may have acted on it by then. */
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

  /** There is news: what comes within the next moment shares its frame. */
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

  /** Tells a frame where it has news or is due, and what it shows that no node tells. */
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

// What makes one frame worth telling after another, and worth remembering.

/** They change by themselves as time goes by. */
const TIMES: ReadonlySet<string> = new Set([
  "atMs",
  "silentForMs",
  "heardLeaderMsAgo",
  "leaseLeftMs",
  "clockAheadMs",
  "rttMs",
  "healsInMs",
]);

/** Differs where there is anything new but times. */
function newsOf(frame: FrameContent): string {
  return JSON.stringify(frame, (key, value: unknown) => (TIMES.has(key) ? undefined : value));
}

/** Differs where the picture does: roles, states and links, and not figures alone. */
function shapeOf({ term, leaderId, nodes, links, health, redis }: FrameContent): string {
  const drawn = nodes.map(({ id, role, state }) => `${id} ${role} ${state}`);
  const ways = links.map(({ from, to, state, impaired }) => {
    return `${from} ${to} ${state} ${impaired === null ? "whole" : "impaired"}`;
  });
  return [term, leaderId, health.status, redis.connected, ...drawn, ...ways].join("\n");
}

// Tasks and entries a second, as differences of what the leader has counted.

/** What a rate is taken over, at least: less would jump. */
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
  /** Process that counted. */
  readonly process: number;
  readonly counted: readonly [number, number, number, number, number];
}

export class TaskRates {
  #base: Sample | undefined;
  #rates = NONE;

  /**
   * The rates with what the leader has counted by now; those before where there is none.
   * @param process that of the node: another one has counted from another beginning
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
