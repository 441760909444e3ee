// Finds consecutive free ports, because a mesh's nodes use consecutive ports.
import { randomInt } from "node:crypto";
import { createServer } from "node:net";

// The range is below the ephemeral ports and the ports that `up` uses for its Redis. A server that records its
// connections needs one of these too: another test's client can still be connecting to an ephemeral port.
const FIRST_PORT = 7_000;
const LAST_PORT = 15_000;
/** Concurrent test files get separate ranges, because a file may use a port long after it reserved it. */
export const MAX_WORKERS = 6;
const PORTS_PER_RANGE = Math.floor((LAST_PORT - FIRST_PORT) / MAX_WORKERS);
/** The only port in the range that `fetch` blocks (https://fetch.spec.whatwg.org/#port-blocking). */
const BLOCKED_PORT = 10_080;

const reserved = new Set<number>([BLOCKED_PORT]);

/** Returns `count` consecutive free ports. */
export async function freePorts(count: number): Promise<number[]> {
  const range = Number(process.env["VITEST_POOL_ID"] ?? 0) % MAX_WORKERS;
  for (;;) {
    const first = FIRST_PORT + range * PORTS_PER_RANGE + randomInt(PORTS_PER_RANGE - count);
    const ports = Array.from({ length: count }, (_, offset) => first + offset);
    if (ports.some((port) => reserved.has(port))) continue;
    const free = await Promise.all(ports.map(isFree));
    if (!free.every(Boolean)) continue;
    for (const port of ports) reserved.add(port);
    return ports;
  }
}

/** Whether a port can be listened on. */
export function isFree(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const server = createServer();
    server.once("error", () => resolve(false));
    server.listen(port, "127.0.0.1", () => server.close(() => resolve(true)));
  });
}
