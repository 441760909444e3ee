// Asks nodes and gateway whether they do their work, the way a probe from outside would.
import { setTimeout as sleep } from "node:timers/promises";
import { type ChannelCredentials, credentials, Client } from "@grpc/grpc-js";
import { reasonOf } from "../../rpc/transport/call-outcome.js";
import { NODE_CHANNEL_OPTIONS } from "../../rpc/transport/channel-options.js";
import { callUnary, type UnaryStub } from "../../rpc/transport/unary-client.js";
import type { Fetch } from "../../security/tls/gateway-fetch.js";

const PROBE_TIMEOUT_MS = 1_000;
const HEALTH_CHECK = "/grpc.health.v1.Health/Check";
// HealthCheckResponse with status SERVING: field 1, varint, value 1.
const SERVING = Buffer.from([0x08, 0x01]);

/** undefined if the node's gRPC health is SERVING, else the reason why it is not ready. */
export async function nodeNotReady(
  address: string,
  channel: ChannelCredentials = credentials.createInsecure(),
): Promise<string | undefined> {
  const client = new Client(address, channel, NODE_CHANNEL_OPTIONS);
  // HealthCheckRequest for the whole server: every field empty.
  const empty = (): Buffer => Buffer.alloc(0);
  const check: UnaryStub<null, Buffer | undefined> = (...call) =>
    client.makeUnaryRequest(HEALTH_CHECK, empty, (bytes: Buffer) => bytes, ...call);
  const answer = await callUnary(check, null, { deadlineMs: Date.now() + PROBE_TIMEOUT_MS });
  client.close();
  if (answer.error !== null) return `${address}: ${reasonOf(answer.error)}`;
  return answer.response?.equals(SERVING) === true ? undefined : "not serving";
}

/** undefined if the gateway says that it is ready, else the reason why not. */
export async function gatewayNotReady(
  url: string,
  send: Fetch = fetch,
): Promise<string | undefined> {
  try {
    const response = await send(`${url}/health/ready`, {
      signal: AbortSignal.timeout(PROBE_TIMEOUT_MS),
    });
    await response.arrayBuffer();
    return response.ok ? undefined : `status ${response.status}`;
  } catch (error) {
    return error instanceof Error ? error.message : String(error);
  }
}

// Starts many children a few at a time: each takes a core for a second or so, and as many at once as
// there are would all be late.

/** How long a group may hold up the next: one that waits for a later one must not wait for ever. */
const WAIT_LIMIT_MS = 20_000;

/** A child, as its start is seen from here. */
export interface Startable {
  readonly name: string;
  /** Starts it and resolves when it is ready; rejects where it cannot be. */
  start(): Promise<void>;
  /** Whether it runs, which is before it is ready, and false where it has ended; waits until that is known. */
  running(): Promise<boolean>;
}

export interface GroupStart {
  /** Most that start at the same time. */
  readonly groupSize: number;
  /** As many start together at first; they need one another to become ready. */
  readonly firstGroup: number;
  /** Called before and after each group; what it throws ends the start. */
  readonly check: () => void;
  /** A group runs, or was waited for in vain, and more are to be started. */
  readonly onGroup: (progress: GroupProgress) => void;
  /** Default 20 s. */
  readonly waitLimitMs?: number;
}

export interface GroupProgress {
  /** Names, in order. */
  readonly group: readonly string[];
  /** Whether all of the group run. */
  readonly runs: boolean;
  /** Children started so far. */
  readonly started: number;
}

/** Resolves when all are ready; rejects as soon as one fails. */
export async function startInGroups(
  children: readonly Startable[],
  { groupSize, firstGroup, check, onGroup, waitLimitMs = WAIT_LIMIT_MS }: GroupStart,
): Promise<void> {
  const ready: Promise<void>[] = [];
  while (ready.length < children.length) {
    check();
    const size = ready.length === 0 ? firstGroup : groupSize;
    const group = children.slice(ready.length, ready.length + size);
    ready.push(...group.map((child) => child.start()));
    if (ready.length === children.length) break;
    const allReady = Promise.all(ready).then(() => true);
    const runs = await Promise.race([allRun(group, allReady), allReady, late(waitLimitMs)]);
    check();
    onGroup({ group: group.map(({ name }) => name), runs, started: ready.length });
  }
  await Promise.all(ready);
}

async function allRun(group: readonly Startable[], allReady: Promise<boolean>): Promise<boolean> {
  const running = await Promise.all(group.map((child) => child.running()));
  // The start of one that has ended fails, and says why.
  return running.every(Boolean) || allReady;
}

async function late(waitLimitMs: number): Promise<boolean> {
  await sleep(waitLimitMs, undefined, { ref: false });
  return false;
}

/** What is said of a group of nodes. @param count of all nodes */
export function progressLine({ group, runs, started }: GroupProgress, count: number): string {
  const [first = "", last = first] = [group[0], group.at(-1)];
  const names = group.length === 1 ? first : `${first} to ${last}`;
  const word = group.length === 1 ? "runs" : "run";
  return runs
    ? `${names} ${word}: ${started} of ${count} nodes`
    : `${names} are slow to start; continuing with the next group: ${started} of ${count} nodes`;
}
