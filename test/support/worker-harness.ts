// Builds a node's worker with real log handling, but fake time, leader, Redis and handlers.
import { vi } from "vitest";
import { CommandBatch } from "../../src/gen/mesh/v1/command.js";
import { AttemptOutcome, type TaskDefinition } from "../../src/gen/mesh/v1/task.js";
import type { TaskReport, WorkerKeepalive } from "../../src/gen/mesh/v1/worker_service.js";
import { QueueMachine } from "../../src/queue/state/queue-machine.js";
import { WorkerAgent, type LeaderChannel } from "../../src/worker/agent/worker-agent.js";
import { logIndex, term } from "../../src/raft/index.js";
import type { TaskAssignment } from "../../src/worker/attempts/executor/attempt.js";
import type { HandlerPlace } from "../../src/worker/attempts/executor/handler-place.js";
import type { HandlerContext } from "../../src/worker/attempts/handler.js";
import { runningTask, taskDefinition, turns } from "./queue-fixtures.js";
import { NO_ACCESS, registryOf, registryOfUser } from "./worker/support.js";

export const LEASE_MS = 1_000;
type Kind = NonNullable<CommandBatch["commands"][number]["kind"]>;

export class FakeChannel implements LeaderChannel {
  readonly keepalives: number[] = [];
  readonly sent: TaskReport[] = [];
  sendKeepalive(keepalive: WorkerKeepalive): void {
    this.keepalives.push(keepalive.sequence);
  }
  sendProgress = (): void => undefined;
  sendLogs = (): void => undefined;

  sendReports(reports: readonly TaskReport[]): void {
    this.sent.push(...reports);
  }
  get summaries(): string[] {
    return this.sent.map(({ taskId, outcome }) => {
      const text = outcome?.$case === "handedBack" ? ` ${outcome.value}` : "";
      return `${taskId} ${outcome?.$case ?? "nothing"}${text}`;
    });
  }
}

/** @param options.host where the handlers run. Default: in this thread. */
export function workerHarness(
  options: { readonly startupIndex?: number; readonly host?: HandlerPlace } = {},
) {
  const machine = new QueueMachine();
  const clock = { ms: 10_000 };
  const started: TaskAssignment["taskId"][] = [];
  const contexts = new Map<string, HandlerContext>();
  const finish = new Map<string, (value: unknown) => void>();
  /** Whether the next check detects an event loop stall. */
  const stall = { now: false };
  /** How long each task's handler blocks the event loop. */
  const blockMs = new Map<string, number>();
  const redis = { definitions: new Map<string, TaskDefinition>(), down: false, reads: 0 };
  const localHandlers = registryOf({
    process: (task, context) => {
      started.push(task.id);
      clock.ms += blockMs.get(task.id) ?? 0;
      contexts.set(task.id, context);
      return new Promise((resolve) => finish.set(task.id, resolve));
    },
  });
  const agent: WorkerAgent = new WorkerAgent({
    nodeId: "n1",
    leaseMs: LEASE_MS,
    table: machine.table,
    definitions: machine.definitions,
    startupIndex: options.startupIndex ?? 0,
    executor: {
      slots: 2,
      handlers: options.host ? registryOfUser([["process", { thread: false }]]) : localHandlers,
      places: options.host ? { host: options.host } : {},
    },
    mesh: NO_ACCESS,
    fetchDefinitions: async (ids) => {
      redis.reads += 1;
      await turns(1);
      if (redis.down) throw new Error("down");
      return new Map([...redis.definitions].filter(([id]) => ids.includes(id)));
    },
    checkForStall: () => {
      if (!stall.now) return;
      stall.now = false;
      agent.stalled();
    },
    monotonicMs: () => clock.ms,
    logger: { debug: () => undefined, warn: () => undefined },
  });
  machine.onApplied((entry) => agent.entryApplied(entry));
  let index = 0;
  const apply = (...kinds: Kind[]): number => {
    index += 1;
    const batch = { atMs: 1, commands: kinds.map((kind) => ({ kind })) };
    const data = CommandBatch.encode(batch).finish();
    machine.apply([{ index: logIndex(index), term: term(1), kind: "command", data }]);
    return index;
  };
  const channel = new FakeChannel();
  const grant = (to = channel, leaderIndex = 0): void => {
    const sequence = to.keepalives.at(-1) ?? 0;
    // Permits expire on the real clock.
    const permit = { permitMs: Infinity, keptTaskIds: [] };
    agent.leaseGranted({ sequence, leaseMs: LEASE_MS, term: 1, index: leaderIndex, permit });
  };
  const pass = async (ms: number): Promise<void> => {
    clock.ms += ms;
    await vi.advanceTimersByTimeAsync(ms);
    await turns(3);
  };
  agent.start();
  const doubles = { redis, channel, stall, blockMs };
  return { agent, machine, clock, started, contexts, finish, apply, grant, pass, ...doubles };
}

export const submit = (...ids: string[]): Kind => ({
  $case: "submit",
  value: { tasks: ids.map((id) => taskDefinition(id)) },
});
export const assign = (id: string, nodeId = "n1"): Kind => ({
  $case: "assign",
  value: { nodeId, assignments: [runningTask(id, 0).assignment] },
});
export const cancel = (id: string): Kind => ({ $case: "cancel", value: { taskIds: [id] } });
export const completed = (taskId: string, fence: number): Kind => ({
  $case: "finish",
  value: {
    outcomes: [
      {
        taskId,
        fence,
        startedAtMs: 1,
        finishedAtMs: 2,
        outcome: { $case: "completed", value: "1" },
      },
    ],
  },
});
/** A command that hands a task back and makes it pending immediately. */
export const released = (taskId: string, fence: number): Kind => ({
  $case: "release",
  value: {
    releases: [{ taskId, fence, reason: AttemptOutcome.HANDED_BACK, cause: "", runAtMs: 0 }],
  },
});
