// Implements `taskmesh status --wait-ready`, which waits until every machine is fully back.
import { setTimeout as sleep } from "node:timers/promises";
import { formatExactDuration } from "../../../contract/input/duration.js";
import { parseHostPort } from "../../../contract/input/host-port.js";
import type { ClusterJson } from "../../../contract/resources/cluster.js";
import type { HealthReport } from "../../../contract/resources/overview.js";
import { type GatewayClient } from "../../../tooling/gateway-client.js";
import { listedMachines } from "../../connect/mesh-addresses.js";
import { gatewayHostsOf } from "../../connect/named-mesh.js";
import type { configOf } from "../../context.js";
import { ExitError, exitLineOf } from "../../../tooling/exit.js";
import { printError } from "../../terminal/output.js";

const POLL_MS = 500;
/** The nodes report once per second, so a result that holds for longer includes a report from after the call. */
const STEADY_MS = 1_500;
/** A reason that only changes in its figures is printed this often. */
const PROGRESS_EVERY_MS = 5_000;
/** Waiting does not fix these. */
const PERMANENT_FAILURE = /\((401|403|404)\)$/;
/** The fewest machines that `init` accepts, other than one. */
const SMALLEST_GROUP = 3;

type Loaded = ReturnType<typeof configOf>;

/**
 * Prints what it is waiting for. The gateway itself may be restarting.
 * @throws ExitError after the timeout
 */
export async function waitUntilReady(
  gateway: GatewayClient,
  timeoutMs: number,
  loaded?: Loaded,
): Promise<void> {
  const deadlineMs = performance.now() + timeoutMs;
  const printWait = waitPrinter();
  let readySinceMs: number | undefined;
  for (;;) {
    let reasons: readonly string[];
    try {
      const { readiness } = await gateway.call<HealthReport>("/health", {
        accept: [503],
      });
      reasons = readiness.reasons;
      if (reasons.length === 0 && loaded) reasons = await missingMachines(gateway, loaded);
    } catch (error) {
      const line = exitLineOf(error);
      if (line === undefined || PERMANENT_FAILURE.test(line)) throw error;
      reasons = [line];
    }
    const nowMs = performance.now();
    if (reasons.length > 0) {
      const text = reasons.join("; ");
      if (nowMs >= deadlineMs)
        throw new ExitError(
          `the mesh is not ready after ${formatExactDuration(timeoutMs)}: ${text}`,
        );
      readySinceMs = undefined;
      printWait(text);
    } else if (nowMs - (readySinceMs ??= nowMs) >= STEADY_MS) return;
    await sleep(POLL_MS);
  }
}

/**
 * The mesh knows nothing of a new machine until it runs, but the caller's configuration does. Only the admin folder
 * is always current. Other lists may name machines that have left, so they show only that there are several.
 */
async function missingMachines(gateway: GatewayClient, loaded: Loaded): Promise<string[]> {
  const { connection, redis } = loaded.config;
  const { members, removed } = await gateway.call<ClusterJson & { removed: string[] }>("/cluster");
  const named = connection ? gatewayHostsOf(connection) : redis.supervised ? redis.sentinels : [];
  if (named.length >= SMALLEST_GROUP && members.length + removed.length < SMALLEST_GROUP)
    return [`only ${members.length} of ${named.length} machines have joined`];
  const joined = members.flatMap(({ id, address }) => [id, parseHostPort(address)?.host]);
  const listed = listedMachines(loaded);
  // A connection string can name another mesh than the admin folder does.
  if (connection && !listed.some(({ host }) => joined.includes(host))) return [];
  return listed
    .filter(
      ({ host, id = host }) => ![...joined, ...removed].includes(id) && !joined.includes(host),
    )
    .map(
      ({ host }) =>
        `${host} has not joined: start it, or run taskmesh init with the machines that the mesh should have`,
    );
}

function waitPrinter(): (text: string) => void {
  let last = { shape: "", atMs: -Infinity, text: "" };
  return (text) => {
    const [shape, atMs] = [text.replace(/\b\d+(?=%| m?s\b)/g, ""), performance.now()];
    if (text === last.text || (shape === last.shape && atMs - last.atMs < PROGRESS_EVERY_MS))
      return;
    last = { shape, atMs, text };
    printError(`taskmesh: waiting: ${text}`);
  };
}
