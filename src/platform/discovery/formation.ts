// Bootstraps a mesh. Nodes that start concurrently agree on one initial membership. A Redis script
// (scripts/form.lua) decides atomically, and this module waits and retries.
import { ulid } from "ulid";
import type { BasicLogger } from "../telemetry/logger.js";
import { decodeFormation, type Formation, type FormationMember } from "./records.js";
import type { FormReply, RegistryScripts } from "./registry-scripts.js";
import type { RegistryView } from "./registry-watch.js";

const REDIS_RETRY_MS = 250;
/** Poll interval, in case a notification is lost. */
const POLL_MS = 2_000;
const LOG_EVERY_MS = 5_000;

export type FormationOutcome =
  /** The node is an initial member and starts Raft with this membership. */
  | {
      readonly kind: "founder";
      readonly meshId: string;
      readonly members: readonly FormationMember[];
      /** Number of members that are voters. */
      readonly voters: number;
    }
  /** The node is not an initial member, and requests admission from a member. */
  | {
      readonly kind: "joiner";
      readonly meshId: string;
      readonly members: readonly FormationMember[];
      /**
       * The ID previously had Raft state and now has none. Its vote is lost, so it must be removed from the
       * membership before it rejoins.
       */
      readonly stateLost: boolean;
    };

export interface FormationOptions {
  readonly nodeId: string;
  /** Number of nodes required to bootstrap a mesh. */
  readonly expectedNodes: number;
  /** Number of voters, if this node bootstraps the mesh. */
  readonly voters: number;
  /**
   * Delay before bootstrapping in an empty registry. Live nodes re-register within one heartbeat after a wipe,
   * so slightly more than one heartbeat is safe. Use 0 only if no other mesh can be running.
   */
  readonly settleMs: number;
  readonly scripts: RegistryScripts;
  readonly watch: RegistryView;
  readonly logger: BasicLogger;
}

/**
 * Waits until the mesh exists, bootstrapping it as soon as possible. The node must be registered and have no
 * Raft state. Rejects with the signal's reason on abort.
 */
export async function joinFormation(
  options: FormationOptions,
  signal: AbortSignal,
): Promise<FormationOutcome> {
  const meshId = ulid();
  const log = new WaitingLog(options);
  for (;;) {
    signal.throwIfAborted();
    // Subscribe first, so that a change between the reply and the wait is not missed.
    const waiter = new ChangeWaiter(options.watch, signal);
    try {
      const reply = await tryForm(options, meshId);
      if (reply?.kind === "formed") {
        const formation = decodeFormation(reply.formation);
        if (formation !== undefined)
          return outcomeOf(options.nodeId, formation, reply.seenWithState);
        options.logger.warn("registry: the formation record cannot be read, waiting for a new one");
      }
      log.report(reply);
      await waiter.wait(retryDelayMs(reply));
    } finally {
      waiter.cancel();
    }
  }
}

async function tryForm(
  { scripts, nodeId, expectedNodes, voters, settleMs, logger }: FormationOptions,
  meshId: string,
): Promise<FormReply | undefined> {
  try {
    return await scripts.form({ nodeId, expectedNodes, meshId, voters, settleMs });
  } catch (error) {
    logger.debug({ err: error }, "registry: cannot request formation, Redis is unavailable");
    return undefined;
  }
}

function outcomeOf(nodeId: string, formation: Formation, seenWithState: boolean): FormationOutcome {
  const { meshId, members, voters = members.length, rewritten } = formation;
  const isInitialMember = !rewritten && members.some((member) => member.id === nodeId);
  if (isInitialMember && !seenWithState) return { kind: "founder", meshId, members, voters };
  return { kind: "joiner", meshId, members, stateLost: seenWithState };
}

function retryDelayMs(reply: FormReply | undefined): number {
  if (reply === undefined) return REDIS_RETRY_MS;
  return reply.kind === "settling" ? Math.min(reply.remainingMs, POLL_MS) : POLL_MS;
}

/** A wait that finishes on the first registry change, on abort or on timeout. */
class ChangeWaiter {
  readonly #signal: AbortSignal;
  readonly #woken: Promise<void>;
  readonly #unwatch: () => void;
  #wake: () => void = () => undefined;
  #timer: NodeJS.Timeout | undefined;

  constructor(watch: RegistryView, signal: AbortSignal) {
    this.#signal = signal;
    this.#woken = new Promise((resolve) => (this.#wake = resolve));
    this.#unwatch = watch.onChange(this.#wake);
    signal.addEventListener("abort", this.#wake, { once: true });
  }

  async wait(ms: number): Promise<void> {
    this.#timer = setTimeout(this.#wake, ms);
    await this.#woken;
  }

  cancel(): void {
    clearTimeout(this.#timer);
    this.#unwatch();
    this.#signal.removeEventListener("abort", this.#wake);
  }
}

/** Logs the reason for waiting periodically, and immediately when it changes. */
class WaitingLog {
  readonly #options: FormationOptions;
  #lastMessage = "";
  #lastLoggedAtMs = -Infinity;

  constructor(options: FormationOptions) {
    this.#options = options;
  }

  report(reply: FormReply | undefined): void {
    const text = this.#describe(reply);
    const now = performance.now();
    if (text === this.#lastMessage && now - this.#lastLoggedAtMs < LOG_EVERY_MS) return;
    this.#lastMessage = text;
    this.#lastLoggedAtMs = now;
    this.#options.logger.info(text);
  }

  #describe(reply: FormReply | undefined): string {
    switch (reply?.kind) {
      case undefined:
        return "waiting for Redis, to find the other nodes";
      case "waiting": {
        const missing = this.#options.expectedNodes - reply.registered;
        return `waiting for ${missing} more ${missing === 1 ? "node" : "nodes"} to form a mesh`;
      }
      case "settling":
        return "waiting briefly for nodes of an existing mesh";
      case "living":
        return `waiting for node ${reply.nodeId} to report its mesh`;
      case "formed":
        return "waiting for a readable formation record";
    }
  }
}
