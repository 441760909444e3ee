// Sagas, judged by what the service on the other side has done. SEED=17 RUNS=1 replays one. RUNS=10000 is the long check.
import { readFileSync } from "node:fs";
import { compileFunction } from "node:vm";
import { minifySync, transformSync } from "rolldown/utils";
import { describe, expect, onTestFinished, test, vi } from "vitest";
import {
  type HandlerContext,
  NonRetryableError,
  type StepContext,
} from "../../../src/worker/attempts/handler.js";
import { createInference } from "../../../src/worker/attempts/inference/heuristics.js";
import { checkItemProgram } from "./item-programs.js";
import { Provider, type Receipt } from "./provider.js";
import { checkSaga, type Example } from "./saga-programs.js";
import { CANCELLED, type SimulatedHandler } from "./simulated-task.js";
import { COMPLETED, deadWith, workflowTask } from "./workflow-task.js";

vi.mock("../../../src/worker/attempts/real-time.js", () => import("./virtual-clock.js"));
vi.mock("../../../src/worker/attempts/inference/heuristics.js", { spy: true });

const FIRST_SEED = Number(process.env["SEED"] ?? 1);
const RUNS = Number(process.env["RUNS"] ?? 120);

async function expectRightLedgers(runs: number, example?: Example) {
  const failed: string[] = [];
  const seen: string[] = [];

  for (let seed = FIRST_SEED; seed < FIRST_SEED + runs; seed += 1) {
    const { violations, endings, order } = await checkSaga(seed, example);
    seen.push(...endings);
    const records = order.task.records.map(({ name, fence, atMs }) => `${atMs} #${fence} ${name}`);
    if (violations.length > 0)
      failed.push(
        [
          `seed ${seed}`,
          ...violations,
          endings.join(),
          order.provider.ledger.join(),
          JSON.stringify(order.program),
          ...records,
        ].join("\n"),
      );
  }

  const shortest = failed.toSorted((a, b) => a.length - b.length).slice(0, 3);
  expect(failed.length, shortest.join("\n\n")).toBe(0);
  expect(seen.filter((ending) => ending === "completed").length).toBeGreaterThan(0.8 * (runs - 1));
}

/** The guide's program, with the model provider in place of its stand-in. */
function guideExample(minifies: boolean): Example {
  const source = readFileSync(new URL("../../../docs/examples/order.ts", import.meta.url), "utf8")
    .replaceAll(/^import .*|^function call[^]*?^}/gm, "")
    .replace("await createWorker", "createWorker");
  const { code } = transformSync("order.ts", source);
  const names = ["call", "workflow", "createWorker", "defineTasks", "task", "NonRetryableError"];
  const run = compileFunction(minifies ? minifySync("order.js", code).code : code, names);
  return (call) => (ctx) =>
    new Promise((resolve) => {
      const declare = (handler: (...args: unknown[]) => unknown) =>
        resolve(handler({ data: { item: "book" } }, ctx));
      Reflect.apply(run, undefined, [
        call,
        declare,
        () => ({ start: Object }),
        Object,
        Object,
        NonRetryableError,
      ]);
    });
}

describe("every order is paid once and shipped, or neither, or needs attention", () => {
  test("in generated sagas", () => expectRightLedgers(RUNS));

  test.for([false, true])("in the guide's example (minified: %s)", (minifies) =>
    expectRightLedgers(RUNS / 4, guideExample(minifies)),
  );
});

test("workflows that keep the contract need no inference", async () => {
  const create = vi
    .mocked(createInference)
    .mockClear()
    .mockReturnValue(undefined as never);
  onTestFinished(() => void create.mockReset());

  await expectRightLedgers(RUNS / 3);
  for (let seed = FIRST_SEED; seed < FIRST_SEED + RUNS / 3; seed += 1)
    expect(await checkItemProgram(seed)).toEqual([]);

  expect(create).toHaveBeenCalled();
});

function saga(handler: (ctx: HandlerContext, charge: () => Promise<Receipt>) => Promise<unknown>) {
  const provider = new Provider();
  const undo = (receipt: Receipt, step: StepContext) =>
    provider.reverse(receipt, step.idempotencyKey);
  const pay = (step: StepContext) => provider.perform("charge", step.idempotencyKey);
  const task = workflowTask((ctx) => handler(ctx, () => ctx.step("charge", pay, { undo })));
  return { provider, undo, task: Object.assign(task, { id: expect.getState().currentTestName }) };
}

describe("an idempotency key", () => {
  test("stays through tries and retries, and changes after a retry from a step", async () => {
    const keys: string[] = [];
    const fail = ({ idempotencyKey }: StepContext) => {
      keys.push(idempotencyKey);
      throw new Error("connection reset");
    };
    const task = workflowTask((ctx) => ctx.step("charge", fail, { maxAttempts: 2 }));
    task.id = "order";

    await task.finish();
    for (const retry of [{}, { failed: true }, { fromStep: "charge" }]) await task.retry(retry);

    expect(keys.map((key) => keys.indexOf(key))).toEqual([0, 0, 0, 0, 0, 0, 6, 6]);
    // A later release must give an unfinished step the same key.
    expect(keys[0]).toMatchInlineSnapshot(`"94e4b78e-2a68-446e-8db9-0cce1d0520d4"`);
  });

  test("needs options, because other functions get no argument", async () => {
    const charge = ({ idempotencyKey }: StepContext) => idempotencyKey;
    const task = workflowTask((ctx) => ctx.step("charge", charge as () => string));

    expect(await task.finish()).toMatchObject(deadWith("pass options to ctx.step"));
  });
});

describe("a result that cannot be stored", () => {
  const cycle: Record<string, unknown> = { body: "x".repeat(500_000) };
  Object.assign(cycle, { request: cycle, socket: cycle });

  test.for([
    ["circular structure", cycle, false],
    ["circular structure", cycle, true],
    ["result.amount is a BigInt", { amount: 1n }, false],
    ["too_many_items", "rejected", false],
  ] as const)(
    "names its cause (%s), starts no fallback and is not repeated",
    async ([cause, result, isNested]) => {
      const [charge, invoice] = [vi.fn((): unknown => result), vi.fn()];
      const task = workflowTask((ctx) => {
        const pay = () => ctx.step("charge", charge).catch(() => ctx.step("invoice", invoice));
        return isNested ? ctx.step("pay", pay) : pay();
      });
      task.rejectWrite = ({ value }) => (value === '"rejected"' ? "too_many_items" : undefined);
      task.lostError = "UnstorableResultError";

      expect(await task.finish()).toMatchObject(deadWith(cause));
      expect(await task.retry()).toMatchObject(deadWith("--failed"));
      expect(charge).toHaveBeenCalledOnce();
      charge.mockReturnValue("paid");
      expect(await task.retry({ failed: true })).toMatchObject({ json: '"paid"' });
      expect(invoice).not.toHaveBeenCalled();
    },
  );

  test("is no failure of an invoked child either", async () => {
    const invoice = vi.fn();
    const task = workflowTask((ctx) => ctx.invoke("charge").catch(invoice));
    task.createChild = () => workflowTask(() => cycle, task);

    expect(await task.finish()).toMatchObject(deadWith("has taken effect"));
    expect(invoice).not.toHaveBeenCalled();
  });

  test("fails the rollback, which still runs the other undos", async () => {
    const { task, provider } = saga(async (ctx, charge) => {
      await charge();
      await ctx.step("ship", () => cycle, { undo: String });
    });

    expect(await task.finish()).toMatchObject(deadWith('step "ship" has taken effect'));
    expect(provider.ledger).toEqual(["charge", "undo charge"]);
  });
});

describe("a rollback during an invoke", () => {
  async function cancelled(child: SimulatedHandler, hasUndo: boolean) {
    const recall = vi.fn();
    const { task } = saga(async (ctx, charge) => {
      await charge();
      await ctx.invoke("ship", null, { undo: hasUndo ? recall : undefined });
    });
    task.createChild = () => workflowTask(child, task);
    task.injectAt(500, "cancel");
    await task.finish();
    return { task, recall };
  }

  test.for([
    [2_000, true, CANCELLED, 1, []],
    [60_000, true, deadWith("was interrupted"), 0, []],
    [2_000, false, CANCELLED, 0, ["unstopped-child:ship"]],
  ] as const)(
    "deals with a child that runs for %i ms (undo: %s)",
    async ([ms, hasUndo, outcome, recalls, notices]) => {
      const { task, recall } = await cancelled((_, { io }) => io(ms), hasUndo);

      expect([task.outcome, recall.mock.calls.length, task.notices]).toMatchObject([
        outcome,
        recalls,
        notices,
      ]);
    },
  );

  test("lets a retry continue the child, without repeating its steps", async () => {
    const label = vi.fn();
    const { task } = await cancelled(
      (ctx) => ctx.step("label", label).then(() => ctx.sleep("pickup", 5_000)),
      false,
    );

    expect(await task.retry()).toMatchObject(COMPLETED);
    expect([task.children.size, label.mock.calls.length]).toEqual([1, 1]);
  });

  test.for([false, true])(
    "lets a retry ship once after the child has died (compensated: %s)",
    async (compensates) => {
      let losses = 3;
      const { task, provider, undo } = saga((ctx, charge) =>
        charge().then(() => ctx.invoke("ship")),
      );
      const ship = ({ idempotencyKey }: StepContext) => {
        if (!compensates || losses === 0) provider.perform("ship", idempotencyKey);
        if (losses-- > 0) throw new Error("connection reset");
      };
      task.createChild = () =>
        workflowTask(async (ctx) => {
          const box = await ctx.step(
            "pack",
            (step) => provider.perform("pack", step.idempotencyKey),
            compensates ? {} : { undo },
          );
          await ctx.step("ship", ship, {}).catch(async (error: unknown) => {
            if (compensates) await ctx.step("unpack", (step) => undo(box, step), {});
            throw error;
          });
        }, task);
      await task.finish();

      expect(task.notices).toEqual(compensates ? ["unstopped-child:ship"] : []);
      expect(await task.retry()).toMatchObject(COMPLETED);
      expect([...provider.active.values()].sort()).toEqual(["charge", "pack", "ship"]);
    },
  );

  test.for(["its result cannot be stored", "this worker's token"])(
    "reports a child with a problem: %s",
    async (problem) => {
      const { task, provider } = saga((ctx, charge) =>
        charge().then(() => ctx.invoke("ship", 1, { undo: String })),
      );
      task.rejectWrite = ({ name }) => (name.startsWith("child:") ? "too_many_items" : undefined);
      // A scoped token does not see the child.
      if (problem.includes("token")) task.children.has = () => false;

      expect(await task.finish()).toMatchObject(deadWith(problem));
      expect(provider.ledger).toEqual(["charge", "undo charge"]);
    },
  );

  test("lets a retry replace a child that would replay the cause of its death", async () => {
    const isInStock = vi.fn(() => true).mockReturnValueOnce(false);
    const { task } = saga((ctx, charge) => charge().then(() => ctx.invoke("ship")));
    task.createChild = () =>
      workflowTask(async (ctx) => {
        if (!(await ctx.step("stock", isInStock))) throw new NonRetryableError("sold out");
      }, task);
    await task.finish();

    expect(await task.retry()).toMatchObject(COMPLETED);
  });

  test("leaves a submitted child alone", async () => {
    const { task } = saga((ctx, charge) =>
      charge()
        .then(() => ctx.submit("audit"))
        .then(() => ctx.sleep("day", 5_000)),
    );
    task.injectAt(100, "cancel");

    expect(await task.finish()).toBe(CANCELLED);
    expect(task.requests).not.toContain("stop");
  });
});
