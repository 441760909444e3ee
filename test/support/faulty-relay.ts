// A TCP relay that stalls its first connections forever, as an outage does, or delays every byte.
import { once } from "node:events";
import { connect, createServer, type Socket } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import { onTestFinished } from "vitest";
import { freePorts } from "./free-ports.js";

export interface RelayFaults {
  readonly stalledConnections?: number;
  readonly roundTripMs?: number;
}

export interface FaultyRelay {
  readonly port: number;
  /** In the order in which they were accepted. */
  readonly connections: readonly Socket[];
  /** Stops relaying on the connections that exist, and leaves them open. */
  stall(): void;
  /** Delays everything until this much time has passed, as a busy peer does. */
  pause(ms: number): void;
}

/** It closes when the test finishes. */
export async function startRelay(
  targetPort: number,
  { stalledConnections = 0, roundTripMs = 0 }: RelayFaults = {},
): Promise<FaultyRelay> {
  const connections: Socket[] = [];
  let stalledCount = stalledConnections;
  let resumed = Promise.resolve();
  const server = createServer((client) => {
    const index = connections.push(client) - 1;
    const target = connect(targetPort, "127.0.0.1");
    for (const [from, to] of [
      [client, target],
      [target, client],
    ] as const) {
      const relay = (action: () => unknown): void => {
        if (index >= stalledCount) void resumed.then(() => setTimeout(action, roundTripMs / 2));
      };
      from.on("error", () => undefined);
      from.on("data", (chunk) => relay(() => to.write(chunk)));
      from.on("close", () => relay(() => to.destroy()));
    }
    client.on("close", () => target.end());
  });
  const [port = 0] = await freePorts(1);
  await once(server.listen(port, "127.0.0.1"), "listening");
  onTestFinished(() => {
    server.close();
    for (const socket of connections) socket.destroy();
  });
  return {
    port,
    connections,
    stall: () => (stalledCount = connections.length),
    pause: (ms) => void (resumed = sleep(ms)),
  };
}
