// Commits rows while relays, the leader and PostgreSQL are killed, and then compares the tasks with the
// committed rows.
import { setTimeout as sleep } from "node:timers/promises";
import { print } from "../../src/cli/terminal/output.js";
import { connect } from "../../src/sdk/client/connect.js";
import { readBacklog } from "../../src/sdk/outbox/table.js";
import { waitFor } from "../../test/support/wait-for.js";
import { killProcess } from "../measuring/kill-process.js";
import type { OutboxHarness } from "./harness.js";

const QUEUE = "kills";
const VICTIMS = ["relay", "leader", "PostgreSQL"] as const;
const TIMEOUT_MS = 300_000;

const INSERT_ROWS = `INSERT INTO taskmesh_outbox (type, data, options)
SELECT 'process', to_json(n), '{"queue": "${QUEUE}"}' FROM generate_series($1::integer, $2::integer) n`;

export interface Tally {
  readonly tasks: number;
  readonly missing: number;
  readonly duplicates: number;
}

/** Each round kills every victim once, while a slice of the rows is being relayed. */
export async function relayUnderKills(
  harness: OutboxHarness,
  rows: number,
  rounds: number,
): Promise<Tally> {
  const { database, mesh, postgres, nodes, startRelay } = harness;
  let relays = [startRelay(), startRelay()];
  const backlog = async () => (await database.withConnection(readBacklog)).rows.ready;
  const kill = {
    async relay() {
      await Promise.all(relays.map(killProcess));
      relays = [startRelay(), startRelay()];
    },
    async leader() {
      await waitFor("the leader is killed", async () =>
        process.kill(mesh.nodePid(await mesh.leaderId()), "SIGKILL"),
      );
    },
    async PostgreSQL() {
      await postgres.kill();
      await postgres.restart();
    },
  };
  const victims = Array.from({ length: rounds }, () => VICTIMS).flat();
  const boundary = (slice: number): number => Math.round((rows * slice) / victims.length);
  for (const [slice, victim] of victims.entries()) {
    const range = [boundary(slice) + 1, boundary(slice + 1)];
    await database.withConnection((client) => client.query(INSERT_ROWS, range));
    // Kill at a random point in a batch, once a relay has started on these rows.
    const size = boundary(slice + 1) - boundary(slice);
    await waitFor(
      "a relay has started on the rows",
      async () => (await backlog()) < size,
      TIMEOUT_MS,
    );
    await sleep(Math.random() * 50);
    await kill[victim]();
    print(`killed: ${victim}`);
    await waitFor("the outbox is empty", async () => (await backlog()) === 0, TIMEOUT_MS);
    await mesh.waitUntilHealthy();
  }
  const client = await connect({ nodes, timeoutMs: TIMEOUT_MS });
  try {
    // Listings can lag behind the log. This task completes after all the others have been stored.
    await (await client.submit("process", "last")).result();
    const numbers = new Set<unknown>();
    let tasks = 0;
    for await (const { data } of client.list({ queue: QUEUE })) {
      numbers.add(data);
      tasks += 1;
    }
    return { tasks, missing: rows - numbers.size, duplicates: tasks - numbers.size };
  } finally {
    await client.close();
  }
}
