// Builds an executor that runs a module in a handler host, and collects its output.
import { existsSync } from "node:fs";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect, onTestFinished, vi } from "vitest";
import { configSchema } from "../../../src/platform/config/schema.js";
import type { TaskReport } from "../../../src/gen/mesh/v1/worker_service.js";
import type { TaskAssignment } from "../../../src/worker/attempts/executor/attempt.js";
import { Executor, type ExecutorOptions } from "../../../src/worker/attempts/executor/executor.js";
import type { LogLine } from "../../../src/worker/attempts/log-line.js";
import type { HostInstanceOptions } from "../../../src/worker/supervision/host-instance.js";
import { HostSupervisor } from "../../../src/worker/supervision/host-supervisor.js";
import { createRegistry } from "../../../src/node/assembly/node-handlers.js";
import { assignmentOf, threadPool } from "./support.js";

export type Outcome = TaskReport["outcome"];

export interface HostHarness {
  readonly executor: Executor;
  readonly host: HostSupervisor;
  /** The temporary folder that holds the module. */
  readonly folder: string;
  readonly reports: TaskReport[];
  readonly lines: LogLine[];
  readonly progress: number[];
  /** Messages in the node's log: warnings and the handlers' console output. */
  readonly logged: string[];
  start(type: string, overrides?: Partial<TaskAssignment>): TaskAssignment;
  /** Waits for the outcome of a started task. */
  waitForOutcome(taskId: string): Promise<Outcome>;
  /** Runs a task and returns its outcome. */
  outcome(type: string, overrides?: Partial<TaskAssignment>): Promise<Outcome>;
  /** Waits until a handler has written its marker file next to the module, just before it blocks. */
  waitUntilBlocked(): Promise<void>;
  /** Waits until `count` handlers have signalled their start by reporting progress. */
  waitUntilRunning(count?: number): Promise<void>;
}

interface StartedHost {
  readonly host: HostSupervisor;
  readonly logged: string[];
  readonly folder: string;
  readonly userModule: string;
}

/** @param source the user's module, unless the options specify one */
export async function startHost(
  source: string,
  options: Partial<HostInstanceOptions> = {},
): Promise<StartedHost> {
  const folder = await mkdtemp(join(tmpdir(), "taskmesh-host-"));
  onTestFinished(() => rm(folder, { recursive: true, force: true }));
  const { userModule = join(folder, "handlers.mjs") } = options;
  if (options.userModule === undefined) await writeFile(userModule, source);
  const logged: string[] = [];
  const write = (_fields: unknown, message = ""): void => {
    logged.push(message);
  };
  const host = await HostSupervisor.start({
    isolation: "thread",
    userModule,
    heapMb: 256,
    heartbeatMs: 50,
    maxBlockMs: 60_000,
    abortGraceMs: 60_000,
    logger: { info: write, warn: write },
    ...options,
  });
  onTestFinished(() => host.close());
  return { host, logged, folder, userModule };
}

export async function hostHarness(
  source: string,
  options: Partial<HostInstanceOptions> = {},
  executorOptions: Partial<ExecutorOptions> = {},
): Promise<HostHarness> {
  const { host, logged, folder, userModule } = await startHost(source, options);
  const threads = threadPool({ userModule });
  host.onReloaded(() => threads.reload());
  const reports: TaskReport[] = [];
  const lines: LogLine[] = [];
  const progress: number[] = [];
  const executor = new Executor({
    slots: 8,
    handlers: createRegistry(configSchema.parse({ worker: { builtinTypes: true } }), host),
    places: { thread: threads, host },
    report: (report) => reports.push(report),
    line: (_assignment, line) => lines.push(line),
    progress: (_taskId, _fence, percent) => progress.push(percent ?? -1),
    ...executorOptions,
  });
  onTestFinished(() => executor.stop(0));
  const start: HostHarness["start"] = (type, overrides) => {
    const assignment = assignmentOf(type, { taskId: type, ...overrides });
    executor.run(assignment);
    return assignment;
  };
  const waitForOutcome: HostHarness["waitForOutcome"] = (taskId) =>
    vi.waitFor(
      () => {
        const report = reports.find((one) => one.taskId === taskId);
        expect(report, `${taskId} has ended; ${logged.join(" | ")}`).toBeDefined();
        return report?.outcome;
      },
      { timeout: 20_000 },
    );
  const outcome: HostHarness["outcome"] = (type, overrides) =>
    waitForOutcome(start(type, overrides).taskId);
  const waitUntilRunning: HostHarness["waitUntilRunning"] = (count = 1) =>
    vi.waitFor(() => expect(progress).toHaveLength(count), { timeout: 20_000 });
  const waitUntilBlocked: HostHarness["waitUntilBlocked"] = () =>
    vi.waitFor(() => expect(existsSync(join(folder, "blocked"))).toBe(true), { timeout: 20_000 });
  const collected = { reports, lines, progress, logged };
  return {
    executor,
    host,
    folder,
    ...collected,
    start,
    waitForOutcome,
    outcome,
    waitUntilRunning,
    waitUntilBlocked,
  };
}

/** Returns the failure in an outcome. Throws for any other outcome. */
export function failureIn(outcome: Outcome) {
  if (outcome?.$case !== "failure") {
    throw new Error(`a failure was expected, not ${JSON.stringify(outcome)}`);
  }
  return outcome.value;
}
