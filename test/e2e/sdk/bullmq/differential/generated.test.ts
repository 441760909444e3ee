// Runs generated BullMQ programs on Redis and on a mesh, and compares results, states and events after each step.
// docs/internals/testing.md describes the environment variables.
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { setTimeout as sleep } from "node:timers/promises";
import { afterAll, beforeAll, expect, test } from "vitest";
import {
  BUILD_TIMEOUT_MS,
  buildRelease,
  hasHistory,
  LATEST_RELEASE,
} from "../../../compatibility/releases.js";
import { Backend, ROLES } from "./backends.js";
import { generateProgram, type Program } from "./generator.js";
import { Interpreter, settle } from "./interpreter.js";
import { firstDifference, Normalizer } from "./observations.js";

const QUICK_SEEDS = 17;
/** The workers of these programs run on a full Redis. With DIFF_FULL=true, those of all programs do. */
const FULL_SEEDS = [0, 3, 4, 5, 13];
const setting = (name: string) => process.env[`DIFF_${name}`];
const listOf = (name: string) => setting(name)?.split(",") ?? [];
const firstSeed = Number(setting("SEED") ?? 0);
const seedCount = Number(setting("SEEDS") ?? (setting("SEED") === undefined ? QUICK_SEEDS : 1));
const durationMs = Number(setting("MINUTES") ?? 0) * 60_000;
const faults = listOf("FAULTS");
const without = new Set(listOf("WITHOUT"));
// Objects may emit connection errors during a fault, as they do on Redis.
const ignored = new Set([...listOf("IGNORE"), ...(faults.length > 0 ? ["errors"] : [])]);
const isSelfCheck = setting("BACKEND") === "redis";
const STEP_TIMEOUT_MS = 40_000;

let reference: Backend;
let subject: Backend;
let faultCount: Promise<number>;
const stopFaults = new AbortController();

beforeAll(async () => {
  reference = await Backend.onRedis();
  subject = await (isSelfCheck ? Backend.onRedis() : Backend.onMesh(faults.length > 0 ? 3 : 1));
  faultCount = subject.injectFaults(faults, stopFaults.signal);
}, 300_000);

afterAll(async () => {
  stopFaults.abort();
  await faultCount.finally(() => Promise.all([reference.close(), subject.close()]));
});

async function withTimeout(action: () => Promise<unknown>): Promise<unknown> {
  const timer = new AbortController();
  const hung = sleep(STEP_TIMEOUT_MS, { rejected: "the step hangs" }, { signal: timer.signal });
  return Promise.race([settle(action), hung]).finally(() => timer.abort());
}

/** Yields the observation of the start, of each step and of the finish. */
async function* observe(program: Program, name: string, backend: Backend, epochMs: number) {
  const normalizer = new Normalizer(epochMs);
  const awaitsEveryCall = isSelfCheck && backend === subject;
  const interpreter = new Interpreter(program, name, backend, normalizer, awaitsEveryCall);
  try {
    yield await withTimeout(() => interpreter.start());
    for (const step of program.steps) yield await withTimeout(() => interpreter.step(step));
    yield await withTimeout(() => interpreter.finish());
  } finally {
    await withTimeout(() => interpreter.close());
  }
}

/** Returns a report if the two backends differ. */
async function compare(seed: number, name = `seed${seed}`): Promise<string | undefined> {
  const program = generateProgram(seed, without);
  subject.fillsRedis =
    setting("FULL") === "true" || (name === `seed${seed}` && FULL_SEEDS.includes(seed));
  const epochMs = Date.now();
  const expected = [];
  for await (const observation of observe(program, name, reference, epochMs)) {
    if (Object.hasOwn(observation as object, "rejected")) {
      await reference.kill();
      const problem = `Redis itself fails: ${JSON.stringify(observation)}`;
      return report(seed, program, expected.length, problem);
    }
    expected.push(observation);
  }
  let step = 0;
  for await (const actual of observe(program, name, subject, epochMs)) {
    const difference = Object.hasOwn(actual as object, "rejected")
      ? JSON.stringify(actual)
      : firstDifference(expected[step], actual, ignored);
    if (difference !== undefined) {
      // They can be suspended, or in the middle of a call.
      await subject.kill();
      return report(seed, program, step, difference);
    }
    step += 1;
  }
  return undefined;
}

function report(seed: number, { steps, ...setup }: Program, step: number, difference: string) {
  const lines = steps.slice(0, step).flatMap((one, index) => {
    const { calls = [], ...rest } = one as { calls?: unknown[] };
    const callLines = calls.map((call, position) => `    ${position} ${JSON.stringify(call)}`);
    return [`${index + 1}. ${JSON.stringify(rest)}`, ...callLines];
  });
  const settings = ["BACKEND", "FAULTS", "FULL", "WITHOUT", "IGNORE"]
    .filter((name) => setting(name) !== undefined)
    .map((name) => `DIFF_${name}=${setting(name)} `);
  return [
    `program: ${JSON.stringify(setup)}`,
    ...lines,
    `seed ${seed} fails ${step > steps.length ? "at the end" : `in step ${step}`}: ${difference}`,
    `replay: DIFF_SEED=${seed} ${settings.join("")}npm run differential`,
  ].join("\n");
}

if (durationMs > 0) {
  test("programs behave as on Redis", { timeout: durationMs + 300_000 }, async () => {
    const deadline = Date.now() + durationMs;
    const failedSeeds = [];
    let seed = firstSeed;
    for (; Date.now() < deadline; seed += 1) {
      const failure = await compare(seed);
      if (failure === undefined) continue;
      failedSeeds.push(seed);
      process.stderr.write(`${failure}\n\n`);
    }
    stopFaults.abort();
    process.stderr.write(`ran ${seed - firstSeed} programs with ${await faultCount} faults\n`);
    expect(failedSeeds).toEqual([]);
  });
} else {
  const seeds = Array.from({ length: seedCount }, (_, index) => firstSeed + index);
  test.for(seeds)("program %i behaves as on Redis", { timeout: 300_000 }, async (seed) => {
    const failure = await compare(seed);
    if (failure !== undefined) expect.fail(failure);
  });
}

if (["SEED", "SEEDS", "MINUTES", "WITHOUT"].every((name) => setting(name) === undefined)) {
  test("the quick set calls every method of IQueueBackend", () => {
    const entry = createRequire(import.meta.url).resolve("bullmq");
    const file = new URL("../esm/interfaces/queue-backend.d.ts", `file://${entry}`);
    const [body = ""] =
      /^export interface IQueueBackend\b.*?^}/ms.exec(readFileSync(file, "utf8")) ?? [];
    const methods = [...body.matchAll(/^ {4}(\w+)\??[(<]/gm)].map(([, name = ""]) => name);

    expect(methods).toContain("addJob");
    expect(methods.filter((name) => !subject.calledMethods.has(name))).toEqual([]);
  });

  // Each role runs alone on the previous release, and alone on this checkout.
  const mixes = ROLES.flatMap((role) => [[role], ROLES.filter((other) => other !== role)]);
  test.runIf(hasHistory && !isSelfCheck).for(mixes.map((roles, seed) => ({ roles, seed })))(
    "program $seed behaves as on Redis with $roles on the previous release's SDK",
    { timeout: BUILD_TIMEOUT_MS },
    async ({ roles, seed }) => {
      await subject.useRelease(await buildRelease(LATEST_RELEASE), roles);
      const failure = await compare(seed, `mixed-${seed}`);
      if (failure !== undefined) expect.fail(failure);
    },
  );
}
