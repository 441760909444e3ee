// One start at a time under a node's name. Two processes that start as one node at the same moment would each
// find that nobody answers as it yet, and both would take part.
import { setTimeout as sleep } from "node:timers/promises";
import type { Logger } from "../telemetry/logger.js";
import { NameTaken } from "./errors.js";
import type { RegistryScripts } from "./registry-scripts.js";

const RETRY_MS = 250;
/** Of its life a turn is extended this often. */
const RENEWALS = 5;

export interface StartTurnOptions {
  readonly scripts: Pick<RegistryScripts, "turn">;
  readonly nodeId: string;
  /** Tells this process from others that start elsewhere, and is the same when it is started again. */
  readonly starter: string;
  readonly ttlMs: number;
  /** A node without a log can do nothing before Redis answers; one that has a log starts without it. */
  readonly needsRedis: boolean;
  readonly logger: Logger;
}

/**
 * Resolves once no other process starts under this name, with what gives the turn back: to be called when
 * this process answers as the node, or has ended.
 * @throws NameTaken where the other one goes on starting, as one does that waits for others to found a mesh
 */
export async function startTurn(
  options: StartTurnOptions,
  signal: AbortSignal,
): Promise<() => Promise<void>> {
  const { scripts, nodeId, starter, ttlMs, needsRedis, logger } = options;
  let first: { readonly holder: string; readonly atMs: number } | undefined;
  let said = "";
  for (;;) {
    signal.throwIfAborted();
    const holder = await scripts.turn(nodeId, starter, ttlMs).catch(() => undefined);
    if (holder === starter || (holder === undefined && !needsRedis)) break;
    if (holder !== first?.holder) first = undefined;
    if (holder !== undefined) first ??= { holder, atMs: performance.now() };
    // What nobody extends has ended by then.
    if (first !== undefined && performance.now() - first.atMs > ttlMs + RETRY_MS) {
      throw new NameTaken(nodeId, first.holder);
    }
    const text =
      holder === undefined
        ? "waiting for Redis, to find the other nodes"
        : `waiting for another process that is starting as ${nodeId} (${holder})`;
    if (text !== said) logger.info(text);
    said = text;
    await sleep(RETRY_MS, undefined, { signal }).catch(() => undefined);
  }
  const extend = (): unknown => scripts.turn(nodeId, starter, ttlMs).catch(() => undefined);
  const timer = setInterval(extend, ttlMs / RENEWALS);
  return async () => {
    clearInterval(timer);
    await scripts.turn(nodeId, starter, 0).catch(() => undefined);
  };
}
