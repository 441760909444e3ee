// Checks the readiness of nodes and the gateway as an external probe would, and starts children in groups.
import { setTimeout as sleep } from "node:timers/promises";
import { type ChannelCredentials, credentials, Client } from "@grpc/grpc-js";
import { reasonOf } from "../../rpc/transport/call-outcome.js";
import { NODE_CHANNEL_OPTIONS } from "../../rpc/transport/channel-options.js";
import { callUnary, type UnaryStub } from "../../rpc/transport/unary-client.js";
import type { Fetch } from "../../security/tls/gateway-fetch.js";
import { messageOf } from "../../tooling/exit.js";

/** Each check opens a connection, so giving up on a slow child would only add to its load. */
const PROBE_TIMEOUT_MS = 5_000;
const HEALTH_CHECK = "/grpc.health.v1.Health/Check";
// HealthCheckResponse with status SERVING: field 1, varint, value 1.
const SERVING = Buffer.from([0x08, 0x01]);

/** Returns undefined if the node's gRPC health is SERVING, or else the reason why it is not ready. */
export async function checkNodeReadiness(
  address: string,
  channelCredentials: ChannelCredentials = credentials.createInsecure(),
): Promise<string | undefined> {
  const client = new Client(address, channelCredentials, NODE_CHANNEL_OPTIONS);
  // HealthCheckRequest for the whole server: every field empty.
  const serializeEmpty = (): Buffer => Buffer.alloc(0);
  const check: UnaryStub<null, Buffer | undefined> = (...call) =>
    client.makeUnaryRequest(HEALTH_CHECK, serializeEmpty, (bytes: Buffer) => bytes, ...call);
  const result = await callUnary(check, null, { deadlineMs: Date.now() + PROBE_TIMEOUT_MS });
  client.close();
  if (result.error !== null) return `${address}: ${reasonOf(result.error)}`;
  return result.response?.equals(SERVING) === true ? undefined : "not serving";
}

/** Returns undefined if the gateway is ready, or else the reason why it is not. */
export async function checkGatewayReadiness(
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
    return messageOf(error);
  }
}

// Children start a few at a time. Each needs a core for about a second, so starting all together would delay
// all of them.

/** How long a group may delay the next one. This avoids a deadlock if it depends on a later group. */
const GROUP_TIMEOUT_MS = 20_000;

export interface Startable {
  readonly name: string;
  /** Starts the child and resolves when it is ready. Rejects if it fails to start. */
  start(): Promise<void>;
  /**
   * Resolves to true once the child has started, which is before it is ready, or to false if it exits first.
   */
  waitUntilRunning(): Promise<boolean>;
}

export interface GroupStartOptions {
  /** Maximum number of children that start concurrently. */
  readonly groupSize: number;
  /** Size of the first group, whose members need each other to become ready. */
  readonly firstGroupSize: number;
  /** Called before and after each group. Throwing aborts the startup. */
  readonly check: () => void;
  /** Called when a group has started or its wait has timed out, if more groups follow. */
  readonly onGroup: (progress: GroupProgress) => void;
  /** Default 20 s. */
  readonly groupTimeoutMs?: number;
}

export interface GroupProgress {
  /** The names of the group's children, in order. */
  readonly group: readonly string[];
  /** Whether every child in the group is running. */
  readonly isRunning: boolean;
  /** The number of children started so far. */
  readonly started: number;
}

/** Resolves when all are ready; rejects as soon as one fails. */
export async function startInGroups(
  children: readonly Startable[],
  {
    groupSize,
    firstGroupSize,
    check,
    onGroup,
    groupTimeoutMs = GROUP_TIMEOUT_MS,
  }: GroupStartOptions,
): Promise<void> {
  const ready: Promise<void>[] = [];
  while (ready.length < children.length) {
    check();
    const size = ready.length === 0 ? firstGroupSize : groupSize;
    const group = children.slice(ready.length, ready.length + size);
    ready.push(...group.map((child) => child.start()));
    if (ready.length === children.length) break;
    const allReady = Promise.all(ready).then(() => true);
    const isRunning = await Promise.race([
      areAllRunning(group, allReady),
      allReady,
      sleep(groupTimeoutMs, false, { ref: false }),
    ]);
    check();
    onGroup({ group: group.map(({ name }) => name), isRunning, started: ready.length });
  }
  await Promise.all(ready);
}

async function areAllRunning(
  group: readonly Startable[],
  allReady: Promise<boolean>,
): Promise<boolean> {
  const running = await Promise.all(group.map((child) => child.waitUntilRunning()));
  // If a child has exited, its `start()` rejects with the reason.
  return running.every(Boolean) || allReady;
}

/**
 * Formats the progress message for a group of nodes.
 * @param count total number of nodes
 */
export function progressLine({ group, isRunning, started }: GroupProgress, count: number): string {
  const [first = "", last = first] = [group[0], group.at(-1)];
  const names = group.length === 1 ? first : `${first} to ${last}`;
  const verb = group.length === 1 ? "runs" : "run";
  return isRunning
    ? `${names} ${verb}: ${started} of ${count} nodes`
    : `${names} are slow to start; continuing with the next group: ${started} of ${count} nodes`;
}
