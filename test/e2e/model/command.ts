// Building blocks for generating test sequences.
import fc from "fast-check";
import type { Spec, Task } from "./reference.js";
import { QUEUES, type World } from "./world.js";

export interface Command {
  readonly name: string;
  run(world: World): Promise<void> | void;
  toString(): string;
}

/** Defines a command. A command does nothing if no task in the model applies, so any subsequence is valid. */
export function command<Input>(
  name: string,
  weight: number,
  input: { readonly [Field in keyof Input]: fc.Arbitrary<Input[Field]> },
  run: (world: World, input: Input) => Promise<void> | void,
): fc.WeightedArbitrary<Command> & { readonly name: string } {
  const arbitrary = fc.record(input).map((generated) => ({
    name,
    run: (world: World) => run(world, generated),
    toString: () => `\n  ${name} ${JSON.stringify(generated)}`,
  }));
  return { name, weight, arbitrary };
}

/** Generates one of `values` one time in `odds`, and otherwise undefined. */
export function rarely<T>(odds: number, ...values: T[]): fc.Arbitrary<T | undefined> {
  return fc.oneof(
    { weight: odds - 1, arbitrary: fc.constant(undefined) },
    { weight: 1, arbitrary: fc.constantFrom(...values) },
  );
}

export const taskChoice = fc.nat(30);
export const queueName = fc.constantFrom("plain", "plain", ...QUEUES, "ordered");
export const pageSize = fc.integer({ min: 1, max: 3 });

/** Counts from the newest, which keeps a sequence working on related tasks. */
export function pick(tasks: readonly Task[], at: number): Task | undefined {
  return tasks.at(-1 - (at % tasks.length));
}

export const draft = fc.record({
  queue: queueName,
  priority: fc.constantFrom(5, 5, 2, 8),
  maxAttempts: fc.integer({ min: 1, max: 3 }),
  longBackoff: rarely(5, true),
  delayed: rarely(8, true),
  unserved: rarely(12, "forever" as const, "overdue" as const),
  key: fc.constantFrom(undefined, "k", "k", "l"),
  uniqueKey: rarely(5, "u", "v"),
  idempotencyKey: rarely(8, "i", "j"),
  after: fc.oneof(fc.constant<number[]>([]), fc.array(taskChoice, { maxLength: 2 })),
  onDependencyFailure: fc.constantFrom("cancel" as const, "run" as const),
  autopilot: rarely(2, ...(["complete", "complete", "fail", "reject", "timeout"] as const)),
});
export type Draft = typeof draft extends fc.Arbitrary<infer T> ? T : never;

export function specOf(world: World, generated: Draft): Spec {
  const { priority, maxAttempts, unserved, key, onDependencyFailure, autopilot } = generated;
  const after = generated.after.flatMap(
    (at) => pick(world.model.tasksIncludingRemoved(), at)?.n ?? [],
  );
  // The next command could not know whether the deadline has already freed the key.
  const uniqueKey = unserved === "overdue" ? undefined : generated.uniqueKey;
  return {
    ...{ priority, maxAttempts, unserved, key, onDependencyFailure, autopilot },
    queue: world.name(generated.queue),
    hasLongBackoff: generated.longBackoff === true,
    isDelayed: generated.delayed === true && unserved === undefined,
    uniqueKey: uniqueKey && world.name(`${generated.queue}-${uniqueKey}`),
    idempotencyKey: generated.idempotencyKey && world.name(generated.idempotencyKey),
    after: [...new Set(after)],
  };
}
