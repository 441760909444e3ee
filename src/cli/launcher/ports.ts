// Ports: whether one can be had, and which one is free.
import { once } from "node:events";
import { createServer } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { ExitError } from "../exit.js";
import { connectionOn, holderOf, listenerOn } from "./processes.js";

/** A port that something is going to listen on, and what chooses another. */
export interface PortClaim {
  readonly host: string;
  readonly port: number;
  /** Names of the settings: "TASKMESH_GATEWAY_PORT or gateway.port". */
  readonly setting: string;
}

const HIGHEST_PORT = 65_535;
/** How long the system may take to close the sockets of a process that has ended. */
const ENDING_MS = 1_000;
/**
 * How long a connection may keep a port that is its own end: the system gives those from 32768 on to any connection,
 * and keeps them for a minute after its end (TIME_WAIT).
 */
const CONNECTION_MS = 65_000;
const POLL_MS = 50;
/** Where runs of free ports are looked for: below the ports that systems give to connections. */
const RUN_PORTS = { first: 15_000, last: 32_000 };
const RUN_TRIES = 100;

/**
 * Waits for ports that connections keep.
 * @param say told what is waited for
 * @throws ExitError for the first port that is taken, claimed twice, or that cannot be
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

/** First of `count` ports of 127.0.0.1, one after the other, that were free a moment ago. */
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

/** The end of a sentence; empty where the system does not tell who has the port. */
function by(port: number): string {
  const holder = holderOf(port);
  return holder === undefined ? "" : ` by ${holder}`;
}

/** As `listenFailure`; a port that nobody listens on, as that of a process that is just ending, is waited for. */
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
