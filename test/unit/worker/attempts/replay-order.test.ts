// Property: whatever the timing of its branches, each run of a task extends the history of the previous run.
import fc from "fast-check";
import { expect, test } from "vitest";
import { StepStatus } from "../../../../src/gen/mesh/v1/steps.js";
import type { HandlerContext, TaskHandler } from "../../../../src/worker/attempts/handler.js";
import { ScriptedTask } from "../scripted-task.js";
import { turns } from "../../../support/worker/support.js";

const OPERATIONS = {
  step: (ctx, name, delay) => ctx.step(name, () => turns(delay)),
  failure: (ctx, name, delay) =>
    ctx
      .step(name, () => turns(delay).then(() => Promise.reject(new Error(name))))
      .catch(() => null),
  event: (ctx, name) => ctx.waitForEvent(name),
  child: (ctx, name) => ctx.submit("child", name),
  children: (ctx) => ctx.waitForChildren(),
} satisfies Record<string, (ctx: HandlerContext, name: string, delay: number) => Promise<unknown>>;

const kinds = Object.keys(OPERATIONS) as (keyof typeof OPERATIONS)[];
const branch = fc.array(fc.tuple(fc.constantFrom(...kinds), fc.nat(12)), { maxLength: 4 });
// Sampled rather than asserted, so that the cases share the grace period of each suspension.
const programs = fc.sample(fc.array(branch, { minLength: 2, maxLength: 4 }), {
  seed: 1,
  numRuns: 200,
});

async function checkProgram(program: (typeof programs)[number]): Promise<void> {
  const task = new ScriptedTask();
  let history: string[] = [];
  const handler: TaskHandler = (_, ctx) =>
    Promise.all(
      program.map(async (operations, index) => {
        for (const [operationIndex, [kind, delay]] of operations.entries()) {
          await OPERATIONS[kind](ctx, `${index}.${operationIndex}`, delay);
          history.push(`${index}.${operationIndex}`);
        }
        await ctx.step(`end ${index}`, () => null);
      }),
    );
  for (let results = 0; results < 2;) {
    const previous = history;
    history = [];
    const { kind } = await task.run(handler);
    expect(kind).not.toBe("failure");
    expect(history.slice(0, previous.length), JSON.stringify(program)).toEqual(previous);
    if (kind === "result") results += 1;
    const waiting = task.steps.filter(({ status }) => status === StepStatus.WAITING);
    for (const { name, position } of waiting.slice(waiting.length >> 1))
      task.finish(name, position % 3);
  }
  expect(history).toHaveLength(program.flat().length);
  expect(new Set(task.children.values()).size).toBe(
    program.flat().filter(([kind]) => kind === "child").length,
  );
}

test("a replay delivers outcomes in their original order", async () => {
  await Promise.all(programs.map(checkProgram));
});
