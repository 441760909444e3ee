// Bootstraps a mesh. Nodes that start concurrently agree on one initial membership. A Redis script
// (scripts/form.lua) decides atomically, and this module waits and retries.
import { setTimeout as sleep } from "node:timers/promises";
import { ulid } from "ulid";
import { decodeFormation, type Formation, type FormationMember } from "./records.js";
import type { FormReply, FormArguments, RegistryContext } from "./registry-scripts.js";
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
      readonly supersedes?: Formation["supersedes"];
    };

/**
 * Waits until the mesh exists, bootstrapping it as soon as possible. The node must be registered and have no
 * Raft state. Rejects with the signal's reason on abort.
 */
export async function joinFormation(
  { scripts, logger }: RegistryContext,
  watch: RegistryView,
  args: FormArguments,
  signal: AbortSignal,
): Promise<FormationOutcome> {
  const meshId = ulid();
  let logged = { text: "", atMs: -Infinity };
  for (;;) {
    signal.throwIfAborted();
    // Subscribe first, so that a change between the reply and the wait is not missed.
    const woken = new AbortController();
    const wake = (): void => woken.abort();
    const unwatch = watch.onChange(wake);
    signal.addEventListener("abort", wake);
    try {
      const reply = await scripts.form(args, meshId).catch((error: unknown) => {
        logger.debug({ err: error }, "registry: cannot request formation, Redis is unavailable");
        return undefined;
      });
      if (reply?.[0] === "formed") {
        const [, record, seenWithState] = reply;
        const formation = decodeFormation(record);
        if (formation !== undefined) return outcomeOf(args.nodeId, formation, seenWithState === 1);
        logger.warn("registry: the formation record cannot be read, waiting for a new one");
      }
      const { text, delayMs = POLL_MS } = waitAfter(reply, args.expectedNodes);
      if (text !== logged.text || performance.now() - logged.atMs >= LOG_EVERY_MS) {
        logged = { text, atMs: performance.now() };
        logger.info(text);
      }
      await sleep(delayMs, undefined, { signal: woken.signal }).catch(() => undefined);
    } finally {
      unwatch();
      signal.removeEventListener("abort", wake);
    }
  }
}

function outcomeOf(nodeId: string, formation: Formation, seenWithState: boolean): FormationOutcome {
  const { meshId, members, voters = members.length, rewritten, supersedes } = formation;
  const isInitialMember = !rewritten && members.some((member) => member.id === nodeId);
  if (isInitialMember && !seenWithState) return { kind: "founder", meshId, members, voters };
  return { kind: "joiner", meshId, members, stateLost: seenWithState, supersedes };
}

/** The reason to log, and the delay before the next attempt if it is shorter than usual. */
function waitAfter(
  reply: FormReply | undefined,
  expectedNodes: number,
): { readonly text: string; readonly delayMs?: number } {
  if (reply === undefined)
    return { text: "waiting for Redis, to find the other nodes", delayMs: REDIS_RETRY_MS };
  const [kind, value] = reply;
  switch (kind) {
    case "waiting": {
      const missing = expectedNodes - value;
      const nodes = missing === 1 ? "node" : "nodes";
      return { text: `waiting for ${missing} more ${nodes} to form a mesh` };
    }
    case "settling":
      return {
        text: "waiting briefly for nodes of an existing mesh",
        delayMs: Math.min(value, POLL_MS),
      };
    case "living":
      return { text: `waiting for node ${value} to report its mesh` };
    case "formed":
      return { text: "waiting for a readable formation record" };
  }
}
