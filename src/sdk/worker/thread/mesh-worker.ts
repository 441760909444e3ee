// The mesh-facing side of an external worker. It runs the same agent as a node does, but learns of log entries
// from the node that it is attached to.
import { write } from "node:fs";
import { hostname } from "node:os";
import { isDeepStrictEqual } from "node:util";
import type {
  AttemptEnding,
  ExternalWorkerHello,
  WorkerWelcome,
} from "../../../gen/mesh/v1/external_worker_service.js";
import { MeshClient } from "../../../rpc/calls/mesh-client.js";
import type { NodeDirectory } from "../../../rpc/calls/peers.js";
import { HandlerCalls, type MeshAccess } from "../../../worker/agent/handler-calls.js";
import { StallWatch } from "../../../worker/agent/stall-watch.js";
import { WorkerAgent, type LeaderChannel } from "../../../worker/agent/worker-agent.js";
import type { TaskAssignment } from "../../../worker/attempts/attempt.js";
import { Executor, type FailedResult } from "../../../worker/attempts/executor.js";
import { NOWHERE } from "../../../worker/attempts/handler-place.js";
import type { HandlerRegistry } from "../../../worker/attempts/handler-registry.js";
import type { LogLine } from "../../../worker/attempts/log-line.js";
import { grpcDialer, PresenceStreams } from "../../../worker/presence/presence-streams.js";
import { NOT_STARTED } from "../../../worker/protocol/stuck-watch.js";
import { FoundNodes } from "../../client/found-nodes.js";
import {
  type Capacity,
  LeaseCell,
  type SaidLine,
  type ThreadSetting,
  type ToApplication,
} from "../messages.js";
import type { ApplicationPlace } from "./application-place.js";
import { AssignedTasks } from "./assigned-tasks.js";
import { NodeStream, type ReachedMesh } from "./node-stream.js";
import { FALLBACK_TYPE, MAX_PREFETCH } from "../../../contract/worker-protocol.js";

/** Time allowed for the last stream to close cleanly. */
const LAST_WORDS_MS = 50;
/** The first lease waits this long for a witness, because the first task may crash the process. */
const FIRST_WITNESS_MS = 200;
const REPORTED_STALL_MS = 1_000;
const STUCK_LOG_INTERVAL_MS = 60_000;
const STDERR_FD = 2;

export interface MeshWorkerOptions {
  readonly mesh: ReachedMesh;
  readonly setting: Omit<ThreadSetting, "place" | "proofs" | "cell">;
  /** Identifies this process. See `session` in the protocol. */
  readonly session: string;
  readonly version: string;
  readonly application: ApplicationPlace;
  /** Called when the log has ended attempts, which makes their reports durable. */
  readonly onEnded?: (attempts: readonly AttemptEnding[]) => void;
  /** See `WorkerAgentOptions`. */
  readonly isReportAwaited?: () => boolean;
}

type Availability = Pick<ExternalWorkerHello, "stuck" | "draining" | "paused" | "slots">;

export class MeshWorker {
  readonly #options: MeshWorkerOptions;
  readonly #tasks: AssignedTasks;
  readonly #lease: LeaseCell;
  readonly #stream: NodeStream;
  readonly #submissions: ChildSubmissions;
  readonly #startedAtMs = Date.now();
  #agent: WorkerAgent | undefined;
  #stalls: StallWatch | undefined;
  #presence: PresenceStreams | undefined;
  #witnessed = Promise.resolve();
  #channel: LeaderChannel | undefined;
  /** Fixed by the first welcome that includes it, because nodes may have different defaults. */
  #longLeaseMs: number | undefined;
  /** Empty before the first welcome. */
  #meshId = "";
  /**
   * The worker ID from the last welcome. Held until a lease shows that the leader also knows the worker and its
   * types.
   */
  #welcomedAs: string | undefined;
  #capacity: Capacity;
  #draining = false;
  #nodeIgnoresStuck = false;
  /** The availability that the last hello announced. */
  #announced: Availability | undefined;
  #stuckLoggedAtMs = Number.NEGATIVE_INFINITY;

  constructor(options: MeshWorkerOptions) {
    this.#options = options;
    const { setting, mesh } = options;
    this.#capacity = setting;
    this.#tasks = new AssignedTasks(setting.slots);
    this.#lease = new LeaseCell(setting.lease);
    const records = () => this.#stream.nodes.map((address) => ({ id: address, address }));
    this.#submissions = new ChildSubmissions({
      directory: { records, formation: undefined },
      channel: mesh.channel,
    });
    this.#stream = new NodeStream({
      ...mesh,
      random: Math.random,
      hello: (attachment) => this.#hello(attachment),
      onWelcome: (welcome, channel) => this.#welcomed(welcome, channel),
      onMessage: (message) => {
        switch (message.$case) {
          case "lease":
            this.#agent?.leaseGranted(message.value);
            this.#tellAttached();
            break;
          case "assignments": {
            const { tasks } = message.value;
            const changes = this.#tasks.assigned(this.#name, tasks, Date.now());
            this.#agent?.entryApplied({ index: this.#tasks.seenIndex, changes });
            break;
          }
          case "endings": {
            const { index, attempts } = message.value;
            this.#agent?.entryApplied({ index, changes: this.#tasks.ended(index, attempts) });
            options.onEnded?.(attempts);
            break;
          }
        }
      },
      onBroken: (channel) => {
        this.#channel = undefined;
        this.#agent?.detached(channel);
      },
      onReset: (node) => this.#agent?.streamReset(node),
      onRejected: (message) => this.#tell({ kind: "refused", message }),
      onNone: () => this.#say("warn", `no node was found: ${reasonOf(mesh.directory)}`),
      onLeft: (node, why) =>
        this.#say("warn", `connection to node ${node} failed, retrying: ${why}`),
    });
  }

  start(): void {
    this.#options.application.events.on("changed", () => {
      this.#announce();
      this.#logStuck();
    });
    this.#stream.start();
  }

  /** The application's thread has already applied the new capacity. */
  setCapacity(capacity: Capacity): void {
    this.#capacity = capacity;
    this.#agent?.executor.resize(capacity.slots);
    this.#announce();
  }

  /**
   * Stops taking tasks, gives running ones `graceMs` to finish, and waits for the mesh to acknowledge their
   * outcomes.
   */
  async stop(graceMs: number): Promise<void> {
    this.#draining = true;
    this.#stream.helloChanged();
    this.#options.application.returnPrefetched();
    await this.#agent?.stop(graceMs);
    this.#stalls?.stop();
    this.#stream.stop();
    this.#presence?.stop();
    this.#submissions.stop();
    await new Promise((resolve) => setTimeout(resolve, LAST_WORDS_MS));
    this.#tell({ kind: "stopped" });
    await this.#options.application.close();
  }

  get #name(): string {
    return this.#options.setting.name;
  }

  /** An older node would keep reassigning returned tasks here, so it is told that the worker is draining. */
  get #availability(): Availability {
    const { stuck } = this.#options.application;
    const { slots, isPaused } = this.#capacity;
    const draining = this.#draining || isPaused || (stuck !== undefined && this.#nodeIgnoresStuck);
    return { stuck, draining, paused: isPaused && !this.#draining, slots };
  }

  #announce(): void {
    if (isDeepStrictEqual(this.#availability, this.#announced)) return;
    this.#stream.helloChanged();
    this.#agent?.helloSent();
  }

  /**
   * Writes directly to stderr's file descriptor, because the application's logger and `process.stderr` both
   * depend on the blocked thread.
   */
  #logStuck(): void {
    const { stuck } = this.#options.application;
    if (stuck === undefined || performance.now() - this.#stuckLoggedAtMs < STUCK_LOG_INTERVAL_MS)
      return;
    this.#stuckLoggedAtMs = performance.now();
    const remedy = "move synchronous work to a thread or a child process";
    write(
      STDERR_FD,
      `taskmesh worker: taking no new tasks: ${stuck}; ${remedy}\n`,
      () => undefined,
    );
    // Delivered when the event loop resumes.
    this.#say("warn", "the event loop was blocked and has resumed", { cause: stuck });
  }

  #hello(attachment: number) {
    this.#announced = this.#availability;
    const { session, version, setting } = this.#options;
    const { name, types, labels, queues, fallbackExcept } = setting;
    return {
      ...{ name, session, version, attachment, types: [...types], labels: [...labels] },
      queues: [...queues],
      fallback: fallbackExcept && { except: [...fallbackExcept] },
      ...this.#announced,
      seenIndex: this.#tasks.seenIndex,
      meshId: this.#meshId,
      longLeaseMs: this.#longLeaseMs ?? setting.leaseMs ?? 0,
      prefetch: setting.prefetch ? MAX_PREFETCH : undefined,
      held: this.#tasks.held(),
      host: hostname(),
      pid: process.pid,
      startedAtMs: this.#startedAtMs,
    };
  }

  #welcomed(welcome: WorkerWelcome, channel: LeaderChannel): void {
    const { workerId, leaseMs, longLeaseMs, fastTakeover = false, meshId } = welcome;
    if (meshId !== this.#meshId) {
      this.#tasks.forgetIndex();
      this.#agent?.meshChanged();
    }
    this.#meshId = meshId;
    this.#longLeaseMs ??= longLeaseMs;
    // Long leases and `stuck` entered the protocol together.
    this.#nodeIgnoresStuck = longLeaseMs === undefined;
    this.#announce();
    const agent = (this.#agent ??= this.#createAgent(leaseMs));
    if (fastTakeover && this.#options.setting.fastTakeover && this.#presence === undefined) {
      this.#witnessed = this.#findWitnesses(workerId, agent);
    }
    this.#channel = channel;
    this.#welcomedAs = workerId;
    void this.#witnessed.then(() => {
      if (this.#channel === channel) agent.attached(channel);
    });
  }

  #findWitnesses(workerId: string, agent: WorkerAgent): Promise<void> {
    return new Promise((resolve) => {
      setTimeout(resolve, agent.leaseLeftMs === undefined ? FIRST_WITNESS_MS : 0);
      this.#presence = new PresenceStreams({
        workerId,
        addresses: () => this.#stream.nodes,
        dial: grpcDialer(this.#options.mesh.channel),
        monotonicMs: () => performance.now(),
        onEstablished: resolve,
        onUncovered: () => agent.disconnected(),
      });
    });
  }

  #tellAttached(): void {
    if (this.#welcomedAs === undefined) return;
    this.#tell({ kind: "attached", workerId: this.#welcomedAs });
    this.#welcomedAs = undefined;
  }

  #createAgent(leaseMs: number): WorkerAgent {
    const { setting, application } = this.#options;
    const stalls = new StallWatch({
      monotonicMs: () => performance.now(),
      countedMs: Math.min(REPORTED_STALL_MS, this.#longLeaseMs ?? leaseMs),
      onCounted: (stallMs) => {
        this.#say("warn", `the process stalled for ${Math.round(stallMs)} ms`);
        if (stallMs > (this.#longLeaseMs ?? leaseMs)) agent.stalled();
      },
    });
    const calls = new HandlerCalls(this.#submissions);
    const agent: WorkerAgent = new WorkerAgent({
      nodeId: this.#name,
      leaseMs,
      table: this.#tasks,
      definitions: { get: (taskId) => this.#tasks.definitionOf(taskId) },
      hasOrderedKey: ({ assignment }) => this.#tasks.hasOrderedKey(assignment.taskId),
      bornAtIndex: 0,
      executor: (report, progress, mayStart, keepLine) =>
        new Executor({
          slots: this.#capacity.slots,
          hostEnforcesSlots: true,
          handlers: registryOf(setting.types),
          places: { thread: NOWHERE, host: application },
          report,
          mayStart,
          ask: (assignment, request, signal) => calls.answer(assignment, request, signal),
          failed: (assignment, result) => this.#failed(assignment, result),
          progress: (taskId, fence, percent = 0, data) =>
            progress({ taskId, fence, percent, data }),
          line: ({ taskId, fence, attempt }, line) =>
            keepLine(taskId, fence, storedLine(attempt, line)),
        }),
      wake: (taskId, fence, signal) => calls.wake(taskId, fence, signal),
      onLease: (leftMs) => this.#lease.set(leftMs),
      onLeaseChange: (isHeld) => {
        if (!isHeld) this.#lease.set(0);
      },
      isReportAwaited: this.#options.isReportAwaited,
      lookForStall: () => stalls.look(),
      // Assignments include their definitions.
      fetchDefinitions: () => Promise.resolve(new Map()),
      monotonicMs: () => performance.now(),
      logger: {
        warn: (fields: object, message: string) => this.#say("warn", message, fields),
        debug: () => undefined,
      },
    });
    stalls.start();
    agent.start();
    this.#stalls = stalls;
    return agent;
  }

  #failed({ taskId, type, attempt }: TaskAssignment, result: FailedResult): void {
    const fields = { taskId, taskType: type, attempt };
    if (result.kind === "given-back") {
      const level = result.reason === NOT_STARTED ? "debug" : "warn";
      this.#say(level, `an attempt was handed back: ${result.reason}`, fields);
      return;
    }
    const { name = "", message = "", stack = "" } = result.failure.error ?? {};
    this.#say("warn", `an attempt failed: ${name}: ${message}`, { ...fields, stack });
  }

  #say(level: SaidLine["level"], message: string, fields: object = {}): void {
    this.#tell({ kind: "said", line: { level, message, fields: { ...fields } } });
  }

  #tell(message: ToApplication): void {
    this.#options.application.say(message);
  }
}

function registryOf(types: readonly string[]): HandlerRegistry {
  const known = new Set(types);
  const takesAll = known.has(FALLBACK_TYPE);
  return { types, get: (type) => (takesAll || known.has(type) ? { place: "host" } : undefined) };
}

function storedLine(attempt: number, { atMs, level, message, fieldsJson }: LogLine) {
  return { atMs, attempt, level, message, fields: fieldsJson };
}

function reasonOf(directory: NodeDirectory): string {
  return (
    (directory instanceof FoundNodes ? directory.failure : undefined) ?? "none has responded yet"
  );
}

// ChildSubmissions gives handlers access to the mesh outside the worker's stream. Submissions go to the leader.

/** How long one call looks for a leader. The caller retries. */
const RETRY_FOR_MS = 5_000;

class ChildSubmissions implements MeshAccess {
  readonly #mesh: ReachedMesh;
  #client: MeshClient | undefined;

  constructor(mesh: ReachedMesh) {
    this.#mesh = mesh;
  }

  get: MeshAccess["get"] = (request, signal) => this.#open().get(request, signal);

  submit: MeshAccess["submit"] = (request, signal) => this.#open().submit(request, signal);

  recordSteps: MeshAccess["recordSteps"] = (request) => this.#open().recordSteps(request);

  sendEvent: MeshAccess["sendEvent"] = (request) => this.#open().call("sendEvent", request);

  listSteps: MeshAccess["listSteps"] = (request, signal) =>
    this.#open().call("listTaskSteps", request, { signal });

  listResults: MeshAccess["listResults"] = (request, signal) =>
    this.#open().call("listTaskResults", request, { signal });

  /** Closes the connections. */
  stop(): void {
    this.#client?.stop();
  }

  /** Connects lazily, because most workers submit nothing. */
  #open(): MeshClient {
    if (this.#client === undefined) {
      this.#client = new MeshClient({ ...this.#mesh, retryForMs: RETRY_FOR_MS });
      this.#client.start();
    }
    return this.#client;
  }
}
