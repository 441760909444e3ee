// Generates programs that keep the rules, and crashes each at every write. None may be stopped, or change its result.
import { setImmediate as io } from "node:timers/promises";
import { expect, test } from "vitest";
import {
  fakeContext,
  type HandlerContext,
  NonRetryableError,
  runHandler,
  type StepContext,
  workflow,
} from "../../../src/sdk/worker/index.js";
import { SimulatedTask } from "./simulated-task.js";

const SEEDS = Number(process.env["TASKMESH_HANDLER_SEEDS"] ?? 25);
const DAY_MS = 86_400_000;
const MAX_DEPTH = 3;

/** @param path identifies the call in the program, whatever name it gets */
type Program = (ctx: HandlerContext, path: string, world: World) => Promise<unknown>;
type Random = (below: number) => number;

function randomOf(seed: number): Random {
  let state = seed * 2_654_435_761;
  return (below) => {
    state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0;
    return Math.floor((state / 2 ** 32) * below);
  };
}

/** A provider that acts once for each idempotency key, after a random delay. */
class World {
  /** By idempotency key. */
  readonly effects = new Map<string, string>();
  readonly #tried = new Set<string>();

  constructor(readonly random: Random) {}

  async delay(): Promise<void> {
    for (let left = this.random(4); left > 0; left -= 1) await io();
  }

  async act(action: string, { idempotencyKey }: StepContext, isFlaky = false): Promise<string> {
    await this.delay();
    const isFirstTry = this.#tried.size < this.#tried.add(idempotencyKey).size;
    if (isFlaky && isFirstTry) throw new Error("busy");
    // A key that another action has used returns that action, as a provider would.
    if (!this.effects.has(idempotencyKey)) this.effects.set(idempotencyKey, action);
    return this.effects.get(idempotencyKey) ?? "";
  }
}

/** Every call shares one name with the others of its kind, so any confusion changes a result. */
function generate(random: Random, depth = 0): Program {
  const parts = (): Program[] =>
    Array.from({ length: 2 + random(2) }, () => generate(random, depth + 1));
  const [variant, isLong] = [random(4), random(2) === 0];
  const none = { undo: "none" } as const;
  const leaves: Program[] = [
    (ctx, path, world) =>
      ctx.step("step", (step) => world.act(`do ${path}`, step, variant === 0), {
        backoff: { delayMs: isLong ? DAY_MS : 0 },
        undo: (result, step) => world.act(`un${result}`, step, variant === 1),
      }),
    (ctx, path, world) => ctx.step("step", (step) => world.act(`read ${path}`, step), none),
    (ctx, path) =>
      ctx
        .step("step", () => Promise.reject(new NonRetryableError(path)), none)
        .catch((error: unknown) => (error as Error).message),
    (ctx, path, world) =>
      ctx.step(
        "outer",
        async () => [
          await ctx.step("inner", (step) => world.act(`read ${path}.1`, step)),
          await ctx.submit("nested", path).then(() => "submitted"),
          await ctx.step("inner", (step) => world.act(`read ${path}.2`, step, true), {
            backoff: { delayMs: 0 },
          }),
        ],
        none,
      ),
    (ctx) => ctx.sleep("sleep", variant * DAY_MS).then(() => "slept"),
    (ctx, path) => ctx.waitForEvent(path, { timeoutMs: DAY_MS }).then(() => "timed out"),
    (ctx, path) => ctx.submit("child", path, isLong ? { key: path } : {}).then(() => "submitted"),
    (ctx, path) => ctx.invoke("invoked", path, none),
    (ctx) => ctx.waitForChildren().then(() => "waited"),
    async (ctx) => {
      const decided = `${(await ctx.now()).getTime()} ${ctx.patched("patch")}`;
      return (await ctx.step("step", () => decided, none)) === decided;
    },
    // Either call can win, but a replay must agree with the step that follows.
    async (ctx, path, world) => {
      const quick = ctx.step("step", () => world.delay(), none).then(() => "step");
      const winner = await Promise.race([
        quick,
        ctx.sleep("sleep", variant).then(() => "sleep"),
        ctx.waitForEvent(path),
      ]);
      await quick;
      return (await ctx.step("step", () => winner, none)) === winner;
    },
  ];
  const choice = depth === MAX_DEPTH ? 3 : random(depth === 0 ? 3 : 7);
  if (choice >= 3) return leaves[random(leaves.length)] as Program;
  const children = parts();
  if (choice === 0)
    return async (ctx, path, world) => {
      const results = [];
      for (const [index, child] of children.entries())
        results.push(await child(ctx, `${path}.${index}`, world));
      return results;
    };
  if (choice === 1)
    return (ctx, path, world) =>
      Promise.all(children.map((child, index) => child(ctx, `${path}.${index}`, world)));
  return (ctx, path, world) =>
    ctx.each(
      "each",
      children.entries(),
      { key: ([index]) => index, concurrency: variant + 1 },
      ([index, child]) => child(ctx, `${path}.${index}`, world),
    );
}

interface Run {
  readonly crashAt?: number;
  /** The task is cancelled at the crash. */
  readonly isCancelled?: boolean;
}

async function run(seed: number, { crashAt = 0, isCancelled = false }: Run = {}) {
  const program = generate(randomOf(seed));
  const random = randomOf(seed * 1_000 + crashAt);
  const world = new World(random);
  const task: SimulatedTask = new SimulatedTask({
    latency: () => 1 + random(3),
    crashAt: (writes) =>
      writes === crashAt ? (["before", "after"] as const)[random(2)] : undefined,
    onCrash: () => isCancelled && task.cancel(),
  });
  const outcome = await task.finish(workflow((_, ctx) => program(ctx, "0", world)));
  const effects = [...world.effects.values()].sort();
  return { outcome, effects, children: task.children.map(String).sort(), task };
}

test.each(Array.from({ length: SEEDS }, (_, index) => index + 1))("program %i", async (seed) => {
  const { task, ...expected } = await run(seed);
  expect(expected.outcome.status).toBe("completed");

  const [program, world] = [generate(randomOf(seed)), new World(randomOf(seed))];
  const strict = runHandler(
    workflow((_, ctx) => program(ctx, "0", world)),
    null,
    fakeContext(),
  );
  expect(await strict).toEqual(expected.outcome.result);

  for (let crashAt = 1; crashAt <= task.writes; crashAt += 1) {
    const { task: crashed, ...found } = await run(seed, { crashAt });
    expect(found, `crash at write ${crashAt}`).toEqual(expected);
    expect(crashed.lateStops).toEqual([]);

    const { outcome, effects } = await run(seed, { crashAt, isCancelled: true });
    if (outcome.status === "completed") continue;
    const actions = (prefix: string) => effects.filter((one) => one.startsWith(prefix));
    expect(outcome, `cancellation at write ${crashAt}`).toEqual({ status: "rolled-back" });
    expect(actions("undo ")).toEqual(actions("do ").map((one) => `un${one}`));
  }
});
