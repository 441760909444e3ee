// Seeded sequences of every public operation, checked against the reference model. See
// docs/internals/testing.md.
import fc from "fast-check";
import { afterAll, beforeAll, expect, test, vi } from "vitest";
import { PENDING_LIMITS } from "../../../src/queue/pending/pending-set.js";
import { RedisDump } from "../../../src/queue/redis/dump.js";
import { buildCli } from "../../support/built-cli.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { BULK } from "./bulk.js";
import type { Command } from "./command.js";
import { EDITS } from "./edits.js";
import { FAULTS, NODES, RECOVERIES } from "./faults.js";
import { inspectSettings, READS } from "./reads.js";
import { SCHEDULING } from "./scheduling.js";
import { ScriptedWorker } from "./scripted-worker.js";
import { TRANSACTIONS } from "./transactions.js";
import { World } from "./world.js";
import { WRITES } from "./writes.js";

const {
  MODEL_SEED = "1",
  MODEL_PATH,
  MODEL_MINUTES,
  MODEL_WITHOUT = "",
  MODEL_SHRINK,
} = process.env;
const ALL_COMMANDS = [
  ...WRITES,
  ...EDITS,
  ...TRANSACTIONS,
  ...SCHEDULING,
  ...BULK,
  ...READS,
  ...FAULTS,
  ...RECOVERIES,
];

// Tiny caches, windows and pages, so that a few tasks cross their boundaries.
vi.mock(import("../../../src/queue/state/definition-cache.js"), async (original) => {
  const module = await original();
  class DefinitionCache extends module.DefinitionCache {
    constructor() {
      super(8_000);
    }
  }
  return { ...module, DefinitionCache };
});
Object.assign(PENDING_LIMITS, { maxTasks: 4, minLineCapacity: 2, lowWater: 1, maxLines: 2 });
const beginDump = RedisDump.begin.bind(RedisDump);
RedisDump.begin = (options) => beginDump({ ...options, maxItemsPerPiece: 16 });

// The model has no clock, so it cannot predict which suspended tasks the loss of a worker replays.
vi.mock(import("../../../src/queue/state/resumable-suspensions.js"), async (original) => ({
  ...(await original()),
  PROVISIONAL_MS: -Infinity as never,
}));

let harness: { mesh: TestMesh; worker: ScriptedWorker } | undefined;

async function startHarness() {
  const mesh = await startMesh({
    worker: { leaseMs: undefined },
    raft: { keepEntries: 0, segmentBytes: 65_536 },
    retries: { maxLosses: 1_000, lossDelay: { delayMs: 0 } },
  });
  const worker = new ScriptedWorker(NODES.map((id) => mesh.addressOf(id)));
  await worker.start();
  return { mesh, worker };
}

async function stopHarness(): Promise<void> {
  const stopping = harness;
  harness = undefined;
  await stopping?.worker.kill();
  await stopping?.mesh.close();
}

/** Sequences share a mesh until one fails. */
async function runSequence(commands: readonly Command[]): Promise<void> {
  harness ??= await startHarness();
  const world = new World(harness.mesh, harness.worker);
  let current: Command | undefined;
  try {
    await world.open();
    for (current of commands) {
      await current.run(world);
      await world.settle();
    }
    await inspectSettings(world);
    await world.close();
  } catch (error) {
    const tasks = await world.describe().catch(String);
    await stopHarness();
    const location = `at command ${commands.indexOf(current as Command)}:${String(current)}`;
    throw new Error(
      `${location}
${tasks}`,
      { cause: error },
    );
  }
}

async function check(
  sequences: fc.Arbitrary<Command[]>,
  parameters: { numRuns: number; interruptAfterTimeLimit?: number },
): Promise<void> {
  const details = await fc.check(fc.asyncProperty(fc.noBias(sequences), runSequence), {
    ...parameters,
    seed: Number(MODEL_SEED),
    ...(MODEL_PATH !== undefined && { path: MODEL_PATH, numRuns: 1 }),
    endOnFailure: MODEL_SHRINK === undefined,
  });
  if (MODEL_MINUTES !== undefined) process.stdout.write(`${details.numRuns} sequences\n`);
  if (!details.failed) return;
  const settings = {
    MODEL_SEED,
    MODEL_PATH: details.counterexamplePath,
    MODEL_MINUTES,
    MODEL_WITHOUT,
  };
  const variables = Object.entries(settings).flatMap(([name, value]) =>
    value ? [`${name}=${value}`] : [],
  );
  const replay = `${variables.join(" ")} npm run model -- -t "${expect.getState().currentTestName}"`;
  const message = `${String(details.counterexample?.[0])}\nReplay it, or shrink it with MODEL_SHRINK=1:\n  ${replay}`;
  throw new Error(message, { cause: details.errorInstance });
}

beforeAll(() => buildCli());
afterAll(stopHarness);

const commands = ALL_COMMANDS.filter(({ name }) => !MODEL_WITHOUT.split(",").includes(name));

/** Half of the sequences omit some commands, which lets the others reach deeper states. */
function sequencesOf(kinds: typeof ALL_COMMANDS): fc.Arbitrary<Command[]> {
  const omitted = fc.option(fc.subarray(kinds.map(({ name }) => name).slice(1)), { freq: 2 });
  return fc
    .tuple(fc.array(fc.oneof(...kinds), { maxLength: 100, size: "max" }), omitted)
    .map(([all, names]) => all.filter(({ name }) => names?.includes(name) !== true));
}

test("random sequences agree with the model", { timeout: 0 }, async () => {
  const duration = { numRuns: 1e9, interruptAfterTimeLimit: Number(MODEL_MINUTES) * 60_000 };
  await check(sequencesOf(commands), {
    ...(MODEL_MINUTES === undefined ? { numRuns: 4 } : duration),
  });
});
