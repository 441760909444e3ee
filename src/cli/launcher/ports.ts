// Checks that ports are available, and finds free ones.
import { once } from "node:events";
import { createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { ExitError } from "../exit.js";
import { connectionOn, holderOf, listenerOn } from "./processes.js";

/** A port to listen on, and the setting that changes it. */
export interface PortClaim {
  readonly host: string;
  readonly port: number;
  /** Names of the settings: "TASKMESH_GATEWAY_PORT or gateway.port". */
  readonly setting: string;
}

const HIGHEST_PORT = 65_535;
/** How long the OS may take to close the sockets of an exited process. */
const ENDING_MS = 1_000;
/**
 * How long a connection may occupy an ephemeral port. The OS assigns ports from 32768 up to outgoing
 * connections, and holds them for a minute after closing (TIME_WAIT).
 */
const CONNECTION_MS = 65_000;
const POLL_MS = 50;
/** The range to search for consecutive free ports. It is below the ephemeral range. */
const RUN_PORTS = { first: 15_000, last: 32_000 };
const RUN_TRIES = 100;

/**
 * Checks the ports, waiting for any that a connection occupies.
 * @param say reports each wait
 * @throws ExitError for the first port that is in use, claimed twice or invalid
 */
export async function checkPorts(
  claims: readonly PortClaim[],
  say: (line: string) => void,
  connectionMs = CONNECTION_MS,
): Promise<void> {
  const seen = new Set<number>();
  for (const claim of claims) {
    const { host, port, setting } = claim;
    if (port > HIGHEST_PORT) {
      throw new ExitError(`port ${port} is out of range (set a lower first port with ${setting})`);
    }
    if (seen.has(port)) {
      throw new ExitError(`port ${port} is configured twice (change it with ${setting})`);
    }
    seen.add(port);
    let reason = await lastingFailure(host, port, ENDING_MS);
    if (reason === "EADDRINUSE" && connectionOn(port) !== undefined) {
      const most = `${Math.ceil(connectionMs / 1_000)} s at most`;
      say(`port ${port} on ${host} is in use${by(port)}; waiting for it, ${most}`);
      reason = await lastingFailure(host, port, connectionMs);
    }
    if (reason === undefined) continue;
    throw new ExitError(
      reason === "EADDRINUSE"
        ? `port ${port} on ${host} is in use${by(port)} (change it with ${setting})`
        : `cannot listen on port ${port} on ${host}: ${reason} (change it with ${setting})`,
    );
  }
}

/** Returns the first of `count` consecutive ports on 127.0.0.1 that were free when checked. */
export async function freePortRun(count: number): Promise<number> {
  const span = RUN_PORTS.last - RUN_PORTS.first - count;
  for (let tries = 0; tries < RUN_TRIES; tries += 1) {
    const first = RUN_PORTS.first + Math.floor(Math.random() * span);
    const ports = Array.from({ length: count }, (_, index) => first + index);
    const failures = await Promise.all(ports.map((port) => listenFailure("127.0.0.1", port)));
    if (failures.every((failure) => failure === undefined)) return first;
  }
  throw new ExitError(
    `cannot find ${count} consecutive free ports between ${RUN_PORTS.first} and ${RUN_PORTS.last}`,
  );
}

/** Returns " by <owner>", or "" if the owner of the port is unknown. */
function by(port: number): string {
  const holder = holderOf(port);
  return holder === undefined ? "" : ` by ${holder}`;
}

/** Like `listenFailure`, but waits if the port is in use without a listener, as when its process is exiting. */
async function lastingFailure(
  host: string,
  port: number,
  waitMs: number,
): Promise<string | undefined> {
  const endsAtMs = performance.now() + waitMs;
  for (;;) {
    const reason = await listenFailure(host, port);
    const isNobodys = reason === "EADDRINUSE" && listenerOn(port) === undefined;
    if (!isNobodys || performance.now() > endsAtMs) return reason;
    await sleep(POLL_MS);
  }
}

async function listenFailure(host: string, port: number): Promise<string | undefined> {
  const server = createServer();
  try {
    server.listen(port, host);
    await once(server, "listening");
    server.close();
    await once(server, "close");
    return undefined;
  } catch (error) {
    return error instanceof Error && "code" in error ? String(error.code) : String(error);
  }
}
