// Generates handlers, runs them with faults, and checks that the interruptions were invisible.
import { Prng } from "../raft/prng.js";
import type { interpret } from "./interpreter.mjs";
import { type Fault, SimulatedTask } from "./simulated-task.js";
import { runUntil } from "./virtual-clock.js";

const LEAVES = [
  "step",
  "step",
  "sleep",
  "event",
  "timed-event",
  "native",
  "native",
  "children",
  "retried",
  "options",
] as const;
const GROUPS = [
  "all",
  "settled",
  "race",
  "race",
  "sequence",
  "sequence",
  "limited",
  "guarded",
] as const;
const DURATIONS_MS = [10, 70, 310, 1_130, 2_570];
const FAULTS: readonly Fault[] = ["crash", "crash", "stall", "shutdown"];

export interface Operation {
  readonly kind: (typeof LEAVES | typeof GROUPS)[number];
  readonly id: string;
  /**
   * A duration. For a race, it is the I/O time between the end of the race and the step that acts on the
   * winner.
   */
  readonly ms: number;
  /** How often its step fails before it succeeds. */
  readonly failures: number;
  readonly members: readonly Operation[];
}

function generate(random: Prng, id: string, depth: number): Operation {
  const isLeaf = depth === 0 || random.chance(0.3);
  const kind = random.pick<Operation["kind"]>(isLeaf ? LEAVES : GROUPS) ?? "step";
  const durationMs = (random.pick(DURATIONS_MS) ?? 0) + random.below(40);
  const count = isLeaf ? 0 : kind === "guarded" ? random.below(2) : 2 + random.below(2);
  const members = Array.from({ length: count }, (_, index) =>
    generate(random, `${id}.${index}`, depth - 1),
  );
  // An event that never arrives must not block the task if it loses a race.
  if (kind === "race" && random.chance(0.3))
    members.push({ kind: "event", id: `${id}.never`, ms: Infinity, failures: 0, members: [] });
  const mayFail = kind === "guarded" || kind === "retried" || kind === "options";
  const ms = kind === "race" && random.chance(0.6) ? 0 : durationMs;
  return { kind, id, ms, failures: mayFail ? random.below(3) : 0, members };
}

function flatten(operation: Operation): Operation[] {
  return [operation, ...operation.members.flatMap(flatten)];
}

const ENDINGS = ["returns", "throws", "rethrows", "makes another call"] as const;

/** Stops a program at a random time. Its handler finishes afterwards, which must have no effect. */
export async function checkStopped(seed: number, run: typeof interpret): Promise<string[]> {
  const random = new Prng(seed);
  const program = generate(random, "p", 1 + random.below(3));
  const fault = random.pick<Fault>(["cancel", "stall", "timeout"]) ?? "cancel";
  const ending = random.pick(ENDINGS);
  const delayMs = random.pick([0, ...DURATIONS_MS]) ?? 0;
  const violations: string[] = [];
  const task = new SimulatedTask(async (ctx, { native }) => {
    const { signal } = ctx;
    const work = async (name: string, ms: number): Promise<void> => {
      if (signal.aborted) violations.push(`${name} started after the abort`);
      await native(ms);
    };
    const aborted = new Promise((resolve) => signal.addEventListener("abort", resolve));
    const body = run(program, ctx, native, work);
    // The step keeps the run in its slot, so that most faults hit a running handler.
    const both = Promise.all([body, ctx.step("slow", () => work("slow", 3_000))]);
    await Promise.race([both, aborted]).catch(() => undefined);
    if (!signal.aborted) return both.then(() => "complete");
    await native(delayMs);
    if (ending === "throws") throw new Error("late");
    if (ending === "rethrows") signal.throwIfAborted();
    if (ending === "makes another call") await ctx.step("late", () => work("late", 1));
    return "partial";
  });
  task.isWorkflow = seed % 5 < 2;
  if (seed % 3 === 0) task.middleware = [(_task, _ctx, next) => next()];
  for (const { kind, id, ms } of flatten(program)) {
    if (kind.endsWith("event") && ms < Infinity) task.sendEventAt(random.below(5_000), id);
  }
  task.injectAt(1 + random.below(2_900), fault);
  const onRejection = (error: unknown): number => violations.push(`unhandled: ${String(error)}`);
  process.on("unhandledRejection", onRejection);

  const outcome = await task.finish();
  await runUntil(() => false, task.maxMs);

  process.off("unhandledRejection", onRejection);
  if (task.stopped.size !== 1) violations.push(`${task.stopped.size} runs were stopped`);
  for (const result of task.stopped.values()) {
    if (result === undefined) violations.push("the stopped run kept its slot");
    else if (result.kind === "result" || result.kind === "failure")
      violations.push(`the stopped run reported ${JSON.stringify(result)}`);
  }
  const json = outcome?.kind === "result" ? outcome.json : outcome?.kind;
  if (json !== (fault === "cancel" ? undefined : '"complete"'))
    violations.push(`the outcome is ${JSON.stringify(outcome)}`);
  if (violations.length > 0)
    violations.push(`seed ${seed}: ${fault}, then it ${ending}: ${describeOperation(program)}`);
  return violations;
}

/** Returns one line for each violation. */
export async function checkProgram(seed: number, run: typeof interpret): Promise<string[]> {
  const random = new Prng(seed);
  const body = generate(random, "p", 1 + random.below(3));
  // The sleep and the failure force a replay of the whole body.
  const tail = (["sleep", "step"] as const).map((kind) => ({
    kind,
    id: kind,
    ms: 50,
    failures: random.below(2),
    members: [],
  }));
  const program: Operation = {
    kind: "sequence",
    id: "top",
    ms: 0,
    failures: 0,
    members: [body, ...tail],
  };
  const violations: string[] = [];
  const runs = new Map<string, number>();
  const task: SimulatedTask = new SimulatedTask((ctx, process) =>
    run(program, ctx, process.native, async (name, ms, failures) => {
      if (!process.isAlive) await process.native(0);
      if (task.records.some((record) => record.name === name))
        violations.push(`${name} ran after its commit`);
      const count = (runs.get(name) ?? 0) + 1;
      runs.set(name, count);
      // A step that runs again has a different duration.
      await process.native(count === 1 ? ms : random.below(2 * ms));
      if (count <= failures) throw new Error(`${name} failed`);
    }),
  );
  task.isWorkflow = seed % 5 < 2;
  if (seed % 3 === 0) task.middleware = [(_task, _ctx, next) => next()];
  for (const { kind, id, ms } of flatten(program)) {
    if (kind.endsWith("event") && ms < Infinity) task.sendEventAt(random.below(5_000), id);
  }
  for (let faults = random.below(4); faults > 0; faults -= 1)
    task.injectAt(random.below(6_000), random.pick(FAULTS) ?? "crash");

  const outcome = await task.finish();

  if (outcome?.kind !== "result")
    violations.push(`the task did not complete: ${JSON.stringify(outcome ?? task.history.at(-1))}`);
  const decisions = new Map<string, string>();
  for (const decision of [...runs.keys()].filter((name) => name.includes("="))) {
    const [id = ""] = decision.split("=");
    if (decisions.has(id))
      violations.push(`the handler acted on both ${decisions.get(id)} and ${decision}`);
    decisions.set(id, decision);
  }
  if (violations.length > 0) {
    const record = task.records.map(
      ({ name, value, fence, atMs }) => `${atMs} #${fence} ${name} ${value}`,
    );
    violations.push(`seed ${seed}: ${describeOperation(body)}`, ...record);
  }
  return violations;
}

function describeOperation({ kind, ms, members }: Operation): string {
  return `${kind}:${ms}${members.length === 0 ? "" : `(${members.map(describeOperation).join(", ")})`}`;
}
