// Builds the mesh overview. It follows every node, polls the leader, and merges frames and events into one
// timeline. It runs continuously, so that the last ten minutes are always available.
import type { NodeStanding } from "../../gen/mesh/v1/node_watch.js";
import { MAX_PEERS } from "../../rpc/calls/fixed-limits.js";
import { wireActiveRule } from "../../rpc/links/link-rule-codec.js";
import type { LinkTable } from "../../rpc/links/link-table.js";
import { ClientPool, type ClientPoolOptions } from "../../rpc/transport/client-pool.js";
import { homeQueuesIn, visibleFinding } from "../../security/access/visibility.js";
import type { Mesh, Registry } from "../mesh.js";
import type { ProcessControl } from "../process-control.js";
import { buildFrame, type FollowedNode, leadershipOf } from "./build-frame.js";
import { differences, type Finding } from "./differences.js";
import type { FrameContent, Rates } from "../../contract/resources/overview.js";
import { type ReceivedEvent, NodeFollower } from "./node-follower.js";
import { describeDeparture, describeFinding } from "./event-descriptions.js";
import { ClusterPoller, type PollResult } from "./cluster-poller.js";
import { ReorderBuffer } from "./reorder-buffer.js";
import { type ScopedEvent, Timeline } from "./timeline.js";

/** Minimum interval between frames. */
const MIN_FRAME_INTERVAL_MS = 250;
/** Polling interval for changes that no node reports, such as a node going silent. */
const POLL_MS = 1_000;
/** Maximum interval between frames, so that they double as heartbeats. */
const HEARTBEAT_MS = 5_000;

export interface OverviewOptions {
  readonly mesh: Pick<Mesh, "cluster" | "workers"> & { nodes(): ReadonlyMap<string, string> };
  readonly directory: Registry;
  /** Options for the connections to the nodes, except the limit on their number. */
  readonly connections: Omit<ClientPoolOptions, "maxPeers">;
  /** Set if link fault injection is enabled. */
  readonly table: LinkTable | undefined;
  /** Set if node processes can be frozen and killed. */
  readonly processes?: Pick<ProcessControl, "held" | "onHeldChange"> | undefined;
  /** Whether this gateway is read-only. Default: false. */
  readonly readOnly?: boolean;
  /** Returns a current or upcoming problem with the gateway's certificate. */
  readonly certificateProblem?: (() => string | undefined) | undefined;
}

export class Overview {
  readonly #options: OverviewOptions;
  readonly timeline = new Timeline();
  readonly #pool: ClientPool;
  readonly #followers = new Map<string, NodeFollower>();
  readonly #poller: ClusterPoller;
  readonly #rates = new TaskRates();
  readonly #reorderBuffer = new ReorderBuffer();
  /** When each process was frozen, killed or released, in milliseconds since the epoch. */
  readonly #faultChangesAtMs = new Map<string, number>();
  #lastFrame: FrameContent | undefined;
  /** The log time of the newest worker departure that has an event. */
  #lastDepartureMs = 0;
  #publishedFingerprint = "";
  #publishedAtMs = Number.NEGATIVE_INFINITY;
  #pollTimer: NodeJS.Timeout | undefined;
  #refreshTimer: NodeJS.Timeout | undefined;

  constructor(options: OverviewOptions) {
    this.#options = options;
    this.#pool = new ClientPool({ ...options.connections, maxPeers: MAX_PEERS });
    this.#poller = new ClusterPoller(options.mesh);
    options.processes?.onHeldChange(() => this.#recordFaultChanges());
  }

  /** Starts following current and future nodes. */
  start(): void {
    this.#pollTimer ??= setInterval(() => this.#refresh(), POLL_MS);
  }

  /** Stops following nodes. The timeline is kept. */
  stop(): void {
    clearInterval(this.#pollTimer);
    clearTimeout(this.#refreshTimer);
    this.#pollTimer = undefined;
    for (const follower of this.#followers.values()) follower.stop();
    this.#followers.clear();
    this.#pool.close();
  }

  /** Records the time of the change, because other nodes may react before the next frame shows it. */
  #recordFaultChanges(): void {
    const shownStates = new Map(this.#lastFrame?.nodes.map(({ id, state }) => [id, state]));
    const atMs = Date.now();
    for (const id of this.#followers.keys()) {
      const state = shownStates.get(id);
      const shownFault = state === "frozen" || state === "stopped" ? state : undefined;
      if (shownFault === this.#options.processes?.held.get(id)) this.#faultChangesAtMs.delete(id);
      else if (!this.#faultChangesAtMs.has(id)) this.#faultChangesAtMs.set(id, atMs);
    }
    this.#scheduleRefresh();
  }

  /** Schedules a frame. Updates that arrive in the meantime share it. */
  #scheduleRefresh(): void {
    if (this.#pollTimer === undefined) return;
    this.#refreshTimer ??= setTimeout(() => this.#refresh(), MIN_FRAME_INTERVAL_MS);
  }

  #refresh(): void {
    clearTimeout(this.#refreshTimer);
    this.#refreshTimer = undefined;
    this.#syncFollowers();
    const nodes = [...this.#followers].map(([id, follower]): FollowedNode => {
      const { address, nodeStatus } = follower;
      const held = this.#options.processes?.held.get(id);
      return { id, address, nodeStatus, silentForMs: follower.silentForMs(), held };
    });
    const { term, leaderId } = leadershipOf(nodes);
    const leader = this.#followers.get(leaderId ?? "");
    const silent = nodes.filter(({ silentForMs }) => silentForMs !== undefined);
    const applied = leader?.nodeStatus?.log?.applied ?? 0;
    this.#poller.startIfDue(`${term} ${leaderId ?? ""} ${applied} ${silent.length}`);
    if (this.#poller.latest !== undefined) {
      const rates = this.#rates.update(
        leader?.nodeStatus,
        leader?.processId ?? 0,
        performance.now(),
      );
      this.#publish(this.#frameOf(nodes, this.#poller.latest, rates));
    }
    for (const event of this.#reorderBuffer.takeReady()) this.timeline.addEvent(event);
    if (!this.#reorderBuffer.isEmpty) this.#scheduleRefresh();
  }

  #frameOf(nodes: readonly FollowedNode[], lastPoll: PollResult, rates: Rates): FrameContent {
    const { table, directory, processes, readOnly = false } = this.#options;
    return buildFrame({
      atMs: Date.now(),
      nodes,
      lastPoll,
      lastKnown: this.#poller.lastKnown,
      rates,
      rules: (table?.rules() ?? []).map(wireActiveRule),
      registryError: directory.redisError,
      certificateProblem: this.#options.certificateProblem?.(),
      chaos: { enabled: table !== undefined, processes: processes !== undefined },
      readOnly,
    });
  }

  /** Publishes the frame if it has changed or is due, and queues the events derived from it. */
  #publish(frame: FrameContent): void {
    for (const finding of this.#lastFrame === undefined
      ? []
      : differences(this.#lastFrame, frame)) {
      this.#reorderBuffer.add(eventOf(finding, frame, this.#faultChangesAtMs));
    }
    this.#faultChangesAtMs.clear();
    const { atMs, term } = frame;
    const departed = this.#poller.latest?.leader?.coverage?.departed ?? [];
    for (const record of departed.filter((one) => one.leftAtMs > this.#lastDepartureMs).reverse()) {
      this.#reorderBuffer.add({
        atMs,
        term,
        nodeId: null,
        queues: homeQueuesIn(record),
        ...describeDeparture(record),
      });
      this.#lastDepartureMs = record.leftAtMs;
    }
    this.#lastFrame = frame;
    const fingerprint = contentFingerprintOf(frame);
    const nowMs = performance.now();
    if (fingerprint === this.#publishedFingerprint && nowMs - this.#publishedAtMs < HEARTBEAT_MS)
      return;
    this.#publishedFingerprint = fingerprint;
    this.#publishedAtMs = nowMs;
    const queuesById = new Map(
      this.#poller.lastKnown.leader?.workers.map((worker) => [worker.id, homeQueuesIn(worker)]),
    );
    const workerQueues = frame.workers?.map(({ id }) => queuesById.get(id) ?? []);
    this.timeline.addFrame(frame, topologyFingerprintOf(frame), workerQueues);
  }

  #syncFollowers(): void {
    const known = this.#options.mesh.nodes();
    for (const [id, follower] of this.#followers) {
      if (known.get(id) === follower.address) continue;
      follower.stop();
      this.#followers.delete(id);
    }
    for (const [id, address] of known) {
      if (this.#followers.has(id)) continue;
      const onUpdate = (events: readonly ReceivedEvent[]): void => {
        for (const event of events) this.#reorderBuffer.addNodeEvent(event);
        // The history needs no more frames than the poll makes, unless something has happened.
        if (events.length > 0 || this.timeline.isWatched) this.#scheduleRefresh();
      };
      this.#followers.set(id, new NodeFollower({ id, address, pool: this.#pool, onUpdate }));
    }
  }
}

function eventOf(
  finding: Finding,
  { term, atMs: frameAtMs, health }: FrameContent,
  faultChangesAtMs: ReadonlyMap<string, number>,
): ScopedEvent {
  const nodeId = "id" in finding ? finding.id : null;
  const isProcessFault =
    finding.kind === "frozen" || finding.kind === "killed" || finding.kind === "thawed";
  const atMs = (isProcessFault ? faultChangesAtMs.get(finding.id) : undefined) ?? frameAtMs;
  const event = { atMs, nodeId, term, ...describeFinding(finding) };
  const [reason] = health.reasons;
  if (finding.kind !== "health" || reason === undefined) return event;
  return {
    ...event,
    forScoped: describeFinding({ ...finding, reason: visibleFinding(reason).message }),
  };
}

// Decides whether a frame is worth publishing, and whether it is worth retaining.

/** Fields that change with the passage of time alone. */
const TIME_FIELDS: ReadonlySet<string> = new Set([
  "atMs",
  "silentForMs",
  "heardLeaderMsAgo",
  "leaseLeftMs",
  "clockAheadMs",
  "rttMs",
  "healsInMs",
]);

/** A fingerprint that changes with anything except those time fields. */
function contentFingerprintOf(frame: FrameContent): string {
  return JSON.stringify(frame, (key, value: unknown) => (TIME_FIELDS.has(key) ? undefined : value));
}

/** A fingerprint that changes with roles, states and links, but not with counters. */
function topologyFingerprintOf({
  term,
  leaderId,
  nodes,
  links,
  health,
  redis,
}: FrameContent): string {
  const nodeStates = nodes.map(({ id, role, state }) => `${id} ${role} ${state}`);
  const linkStates = links.map(({ from, to, state, impaired }) => {
    return `${from} ${to} ${state} ${impaired === null ? "whole" : "impaired"}`;
  });
  return [term, leaderId, health.status, redis.connected, ...nodeStates, ...linkStates].join("\n");
}

// Computes task and entry rates from the leader's counters.

/** Minimum window of a rate. A shorter one would be noisy. */
const WINDOW_MS = 1_000;
const ZERO_RATES: Rates = {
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
  readonly counters: readonly [number, number, number, number, number];
}

export class TaskRates {
  #base: Sample | undefined;
  #rates = ZERO_RATES;

  /**
   * Updates the rates from the leader's counters. Returns the previous rates if there is no leader.
   * @param process the leader's process; counters of different processes are not comparable
   * @param atMs monotonic
   */
  update(nodeStatus: NodeStanding | undefined, process: number, atMs: number): Rates {
    if (nodeStatus === undefined) return this.#rates;
    const { totals, log } = nodeStatus;
    const { submitted = 0, started = 0, completed = 0, failed = 0 } = totals ?? {};
    const counters = [submitted, started, completed, failed, log?.commit ?? 0] as const;
    const base = this.#base;
    if (base?.process !== process) {
      this.#base = { atMs, process, counters };
      return this.#rates;
    }
    const elapsedMs = atMs - base.atMs;
    if (elapsedMs < WINDOW_MS) return this.#rates;
    this.#base = { atMs, process, counters };
    const perSecond = (at: 0 | 1 | 2 | 3 | 4): number =>
      Math.round(((counters[at] - base.counters[at]) * 10_000) / elapsedMs) / 10;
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
