// Tests the largest atomic batches, and their resend after the leader is killed.
import { connect } from "taskmesh/client";
import { afterAll, beforeAll, expect, onTestFinished, test } from "vitest";
import { ATOMIC_BATCH_LIMITS as LIMITS } from "../../../src/contract/input/atomic-batch.js";
import type { SubmittedView } from "../../support/mesh-http.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";

const TIMEOUT_MS = 120_000;
const DELAYED = { type: "process", delayMs: 3_600_000 };

let mesh: MeshProcess;

beforeAll(async () => {
  // One such batch blocks a slow, busy machine for longer than the default election timeout.
  mesh = await MeshProcess.start({ config: { raft: { electionTicks: 80 } } });
  await mesh.waitUntilHealthy();
}, 180_000);
afterAll(() => mesh.close(), 60_000);

function itemsOf<Item>(itemAt: (at: number) => Item): Item[] {
  return Array.from({ length: LIMITS.items }, (_, at) => itemAt(at));
}

async function expectStored(queue: string, count: number): Promise<void> {
  const selection = { action: "cancel", filter: { queue }, dryRun: true };
  await expect
    .poll(async () => (await mesh.http.call("POST", "/tasks/actions", selection)).body, {
      timeout: TIMEOUT_MS,
      interval: 1_000,
    })
    .toMatchObject({ count });
}

test.for([
  ["largest", () => ({ data: "x".repeat(Math.floor(LIMITS.bytes / LIMITS.items) - 20) })],
  ["dependent", (at: number) => ({ after: [at - 2, at - 1].filter((one) => one >= 0) })],
  ["keyed", (at: number) => ({ uniqueKey: `key-${at}`, after: at === 0 ? [] : [at - 1] })],
  ["repeated", (at: number) => ({ queue: "keyed", uniqueKey: `key-${at}` })],
] as const)(
  "10,000 %s tasks are one entry and cause no election",
  { timeout: TIMEOUT_MS },
  async ([queue, fieldsAt]) => {
    const { term } = await mesh.http.cluster();
    const items = itemsOf((at) => ({ ...DELAYED, queue, ...fieldsAt(at) }));

    const { results } = await mesh.http.expectOk<{ results: { task: SubmittedView }[] }>(
      ...(["POST", "/tasks/batch?atomic=true", items] as const),
    );

    if (queue !== "repeated")
      expect(new Set(results.map(({ task }) => task.durability.index)).size).toBe(1);
    await expectStored(items[0]?.queue ?? "", LIMITS.items);
    expect((await mesh.http.cluster()).term).toBe(term);
  },
);

test.for(["before", "after"])(
  "a batch applies once if the leader is killed %s its commit",
  { timeout: 2 * TIMEOUT_MS },
  async (queue) => {
    await mesh.waitUntilHealthy();
    const { leader, commitIndex, members } = await mesh.http.cluster();
    const client = await connect({ nodes: members.map(({ address }) => address) });
    onTestFinished(() => client.close());
    const leaderPid = mesh.nodePid(leader?.id ?? "");
    // Unique keys need a verdict from Redis, which delays the response until well after the commit.
    const items = itemsOf((at) => ({ ...DELAYED, queue, data: at, uniqueKey: `${queue}-${at}` }));

    const submitted = client.submitMany(items, { atomic: true, timeoutMs: TIMEOUT_MS });
    if (queue === "before") await mesh.http.cluster();
    else {
      await waitFor(
        "the batch is committed",
        async () => (await mesh.http.cluster()).commitIndex > commitIndex,
      );
    }
    process.kill(leaderPid, "SIGKILL");

    expect((await submitted).filter(({ handle }) => handle.created)).toHaveLength(LIMITS.items);
    await expectStored(queue, LIMITS.items);
  },
);
