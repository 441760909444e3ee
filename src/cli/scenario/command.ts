// `taskmesh scenario`: runs experiments, each on its own temporary mesh.
import { Command } from "commander";
import { CliCommand } from "../context.js";
import { usageError } from "../../tooling/exit.js";
import type { Scenario, Sizes } from "./scenario.js";

interface ScenarioEntry {
  readonly name: string;
  readonly description: string;
  /** The sizes that the user can set, with their defaults. */
  readonly sizes: Partial<Sizes>;
  /** Defaults for --pause, which give the user time to inspect the mesh. */
  readonly pausedSizes?: Partial<Sizes>;
  /** Imported lazily because other commands do not need it. */
  readonly load: () => Promise<Scenario>;
}

const SCENARIOS: readonly ScenarioEntry[] = [
  {
    name: "kill-worker",
    description: "three nodes, 20 tasks, one node is killed: the others run its tasks",
    sizes: { tasks: 20, taskMs: 1_000 },
    pausedSizes: { taskMs: 20_000 },
    load: async () => (await import("./worker-failures.js")).killWorker,
  },
  {
    name: "freeze-worker",
    description: "a node is frozen: it keeps its tasks until its lease expires",
    sizes: { tasks: 20, taskMs: 2_000 },
    pausedSizes: { taskMs: 20_000 },
    load: async () => (await import("./worker-failures.js")).freezeWorker,
  },
  {
    name: "scale-up",
    description: "two nodes, 100 tasks, three more nodes join: throughput rises",
    sizes: { tasks: 100, taskMs: 1_000 },
    load: async () => (await import("./scale-up.js")).scaleUp,
  },
  {
    name: "priority",
    description: "high-priority tasks overtake a backlog; each priority keeps its order",
    sizes: { tasks: 40, taskMs: 200 },
    load: async () => (await import("./priority.js")).priority,
  },
  {
    name: "partition",
    description: "the leader is partitioned: the majority continues, and no task is lost",
    sizes: { forMs: 10_000 },
    load: async () => (await import("./partition.js")).partition,
  },
  {
    name: "rolling-restart",
    description: "nodes restart one at a time under load: no submission fails",
    sizes: { taskMs: 20, rate: 300, rounds: 1 },
    load: async () => (await import("./rolling-restart.js")).rollingRestart,
  },
  {
    name: "redis-outage",
    description: "Redis is killed: tasks are still accepted and run",
    sizes: { forMs: 10_000, rate: 20 },
    load: async () => (await import("./redis-outage.js")).redisOutage,
  },
];

const NO_SIZES: Sizes = { tasks: 0, taskMs: 0, forMs: 0, rate: 0, rounds: 0 };
const SIZE_OPTIONS = [
  { size: "tasks", flags: "--tasks <count>", help: "number of tasks to submit", max: 10_000 },
  { size: "taskMs", flags: "--task-ms <ms>", help: "task duration", max: 60_000 },
  { size: "rate", flags: "--rate <tasks>", help: "submissions per second", max: 1_000 },
  { size: "rounds", flags: "--rounds <count>", help: "restarts per node", max: 100 },
] as const;

interface ScenarioOptions extends Partial<Sizes> {
  readonly json?: boolean;
  readonly keep?: boolean;
  readonly pause?: boolean;
  readonly secured?: boolean;
}

/** Builds the `scenario` command, with one subcommand per scenario. */
export function scenarioCommand(): Command {
  const names = SCENARIOS.map(({ name }) => name).join(", ");
  const parent = new Command("scenario")
    .description("run an experiment on a temporary mesh and check its guarantees")
    .argument("[name]", names)
    .action((name: string | undefined) => {
      const problem = name === undefined ? "no scenario was specified" : `unknown scenario ${name}`;
      throw usageError(`${problem}: expected one of ${names}`);
    });
  for (const scenario of SCENARIOS) parent.addCommand(commandOf(scenario));
  return parent;
}

function commandOf({ name, description, sizes, pausedSizes, load }: ScenarioEntry): Command {
  const command = new CliCommand(name)
    .description(description)
    .option("--json", "print the results as one JSON object; narration goes to stderr")
    .option("--keep", "keep the mesh's log directory")
    .option("--pause", "wait for Enter at each step, and show how to inspect the mesh")
    .option("--secured", "enable TLS and token authentication")
    .option("--verbose", "show stack traces for unexpected errors");
  for (const { size, flags, help, max } of SIZE_OPTIONS) {
    if (size in sizes) command.integer(flags, `${help} (default: ${sizes[size]})`, 1, max);
  }
  if (sizes.forMs !== undefined) {
    command.duration("--for <time>", `how long the fault lasts (default: ${sizes.forMs / 1_000}s)`);
  }
  return command.action(async (options: ScenarioOptions & { readonly for?: number }) => {
    const { json = false, keep = false, pause = false, secured = false, ...sizeOptions } = options;
    const { for: forMs, ...overrides } = sizeOptions;
    const { runScenario } = await import("./run-scenario.js");
    const defaults = { ...NO_SIZES, ...sizes, ...(pause ? pausedSizes : {}) };
    const effectiveSizes = { ...defaults, ...overrides, ...(forMs === undefined ? {} : { forMs }) };
    await runScenario(name, await load(), effectiveSizes, { json, keep, pause, secured });
  });
}
