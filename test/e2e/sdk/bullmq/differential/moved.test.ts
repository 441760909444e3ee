// Moves generated BullMQ programs from Redis to a mesh and back, each at a random step, and compares them after each
// step with the same program that is only restarted on Redis. DIFF_SEED and DIFF_SEEDS select other programs.
import { afterAll, beforeAll, expect, test } from "vitest";
import { Endpoints } from "../../../../../src/migration/all-queues/endpoints.js";
import { Exporter } from "../../../../../src/migration/all-queues/exporter.js";
import { Importer } from "../../../../../src/migration/all-queues/importer.js";
import { RedisCatalog } from "../../../../../src/migration/redis/redis-catalog.js";
import { requireComplete } from "../../../../../src/migration/all-queues/report.js";
import { seededRandom } from "../../../../../src/rpc/links/link-table.js";
import { Session } from "../../../../../src/sdk/bullmq/session.js";
import { Backend } from "./backends.js";
import { generateProgram, type Program } from "./generator.js";
import { Interpreter } from "./interpreter.js";
import { firstDifference, Normalizer } from "./observations.js";

/** In the last, a waiting parent moves ahead of its turn. */
const QUICK_SEEDS = [0, 1, 29];
const { DIFF_SEED, DIFF_SEEDS } = process.env;
const seeds =
  (DIFF_SEED ?? DIFF_SEEDS) === undefined
    ? QUICK_SEEDS
    : Array.from({ length: Number(DIFF_SEEDS ?? 1) }, (_, index) => Number(DIFF_SEED ?? 0) + index);
/** An episode ends within its step. The mesh cannot be told how many jobs a global rate limit has already counted. */
const WITHOUT = new Set(["episode", "setGlobalRateLimit"]);

let redis: Backend;
let mesh: Backend;

beforeAll(async () => {
  [redis, mesh] = await Promise.all([Backend.onRedis(), Backend.onMesh(1)]);
}, 300_000);
afterAll(() => Promise.all([redis.close(), mesh.close()]));

/** Moves the queues to `backend` from the other one. */
async function moveTo(backend: Backend): Promise<void> {
  const session = new Session({ nodes: mesh.nodes, timeoutMs: 60_000 });
  const release = session.acquire();
  const endpoints = new Endpoints(new RedisCatalog(redis.redis.url), session, {
    namespace: "_default",
  });
  try {
    if (backend === mesh) requireComplete(await new Importer(endpoints, false).finish(), "redis");
    else requireComplete(await new Exporter(endpoints, "6").run(false), "mesh");
  } finally {
    await Promise.all([endpoints.catalog.close(), release()]);
  }
}

/** Runs each part of a program on its backend, and yields what each step observes. */
async function* observe(
  program: Program,
  name: string,
  parts: readonly (readonly [backend: Backend, untilStep: number])[],
  epochMs: number,
) {
  const normalizer = new Normalizer(epochMs);
  await redis.redis.flush();
  let step = 0;
  for (const [index, [backend, untilStep]] of parts.entries()) {
    if (index > 0 && backend !== parts[index - 1]?.[0]) await moveTo(backend);
    const interpreter = new Interpreter(program, name, backend, normalizer, false);
    try {
      yield [`start ${index}`, await interpreter.start()] as const;
      yield [`details at start ${index}`, await interpreter.details()] as const;
      for (const one of program.steps.slice(step, untilStep))
        yield [`step ${++step}: ${JSON.stringify(one)}`, await interpreter.step(one)] as const;
      yield [`details after step ${step}`, await interpreter.details()] as const;
    } finally {
      await interpreter.stop();
    }
  }
}

test.for(seeds)(
  "program %i ends as it does after a restart on Redis",
  { timeout: 300_000 },
  async (seed) => {
    const program = generateProgram(seed, WITHOUT);
    const { length } = program.steps;
    const random = seededRandom(seed + 1);
    const [moveIn = 0, moveBack = 0] = [random(), random()]
      .map((one) => 1 + Math.floor(one * length))
      .sort((a, b) => a - b);
    const epochMs = Date.now();
    const run = (middle: Backend) =>
      observe(
        program,
        `seed${seed}`,
        [
          [redis, moveIn],
          [middle, moveBack],
          [redis, length],
        ],
        epochMs,
      );

    const expected = [];
    for await (const [, observation] of run(redis)) expected.push(observation);
    let difference: string | undefined;
    for await (const [where, actual] of run(mesh)) {
      const found = firstDifference(expected.shift(), actual, new Set());
      // The program continues, so that it leaves the mesh empty.
      difference ??=
        found && `moved after steps ${moveIn} and ${moveBack}, differs in ${where}\n${found}`;
    }
    expect(difference, difference).toBeUndefined();
  },
);
