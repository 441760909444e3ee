// Drives random commands through the three implementations of the assignment rules: the leader's speculative
// state, the assignment table and the Lua scripts. They are compared after every entry.
import * as fc from "fast-check";
import type { Redis } from "ioredis";
import { expect, test } from "vitest";
import type { Finish, OperateCommand, Release } from "../../../../src/gen/mesh/v1/command.js";
import { AttemptOutcome, TaskStatus } from "../../../../src/gen/mesh/v1/task.js";
import type { QueueChange } from "../../../../src/contract/worker-protocol.js";
import { leastLoadedPolicy } from "../../../../src/queue/balancing/policies.js";
import { QueueGates } from "../../../../src/queue/controls/queue-gates.js";
import { matchTasks } from "../../../../src/queue/leader/scheduler/matching.js";
import {
  commandsOf,
  type Outgoing,
} from "../../../../src/queue/leader/scheduler/outgoing-commands.js";
import { PromotionClock } from "../../../../src/queue/leader/scheduler/promotion-clock.js";
import { SpeculativeState } from "../../../../src/queue/leader/scheduler/speculative-state.js";
import { WorkerDirectory } from "../../../../src/queue/leader/scheduler/worker-directory.js";
import { PendingSet } from "../../../../src/queue/pending/pending-set.js";
import type { ApplyOutcome } from "../../../../src/queue/redis/apply/apply-outcome.js";
import { decodeRunState, type RunState } from "../../../../src/queue/redis/records/run-state.js";
import { AssignmentTable } from "../../../../src/queue/state/assignment-table.js";
import type { CommittedEntry } from "../../../../src/queue/state/committed-entry.js";
import { stepsOf } from "../../../../src/queue/state/operation-steps.js";
import { OperationTable } from "../../../../src/queue/state/operation-table.js";
import { pendingFromRedis } from "../../../../src/queue/task/pending-task.js";
import { workerHello } from "../../../support/queue-fixtures.js";
import {
  AppliedLog,
  assign,
  AT_MS,
  cancel,
  completed,
  dead,
  definition,
  failed,
  finish,
  type CommandKind,
  overdue,
  promote,
  retry,
} from "../../../support/queue/redis/applied-log.js";
import { withFreshRedis } from "../redis/fresh-redis.js";

const SEED = Number(process.env["MODEL_SEED"] ?? 1);
const RUNS = 60;
const IDS = ["a", "b", "c"];
const NODES = ["n1", "n2"];
const FINISHES = ["completed", "failed", "dead"] as const;
const RELEASES = ["lost", "lapsed", "delayed", "suspended"] as const;

const taskId = fc.constantFrom(...IDS);
const arrayUpTo = <T>(maxLength: number, item: fc.Arbitrary<T>) => fc.array(item, { maxLength });
/** `age` counts back through the task's committed assignments, so 0 is the latest fence. */
const report = fc.record({
  taskId,
  kind: fc.constantFrom(...FINISHES, "failed", "dead", ...RELEASES, ...RELEASES),
  age: fc.constantFrom(0, 0, 0, 1, 2),
});
const step = fc.record({
  elapsedMs: fc.constantFrom(0, 10, 20),
  reports: arrayUpTo(3, report),
  operations: arrayUpTo(
    2,
    fc.record({ taskId, kind: fc.constantFrom("cancel", "retry", "retry", "resend") }),
  ),
  overdue: fc.oneof(fc.constant<string[]>([]), arrayUpTo(1, taskId)),
  assigns: fc.constantFrom(true, true, false),
  /** Tasks to assign a second time if they are running, as a faulty leader would. */
  reassigned: arrayUpTo(1, taskId),
  /** How many entries stay uncommitted after this step. */
  inFlight: fc.constantFrom(0, 1, 1, 1, 3),
});
type ValueOf<A> = A extends fc.Arbitrary<infer T> ? T : never;
type Step = ValueOf<typeof step>;

const EMPTY_OUTGOING: Outgoing = {
  submits: [],
  steps: [],
  finishes: [],
  releases: [],
  fires: [],
  operations: [],
  others: [],
  waiting: [],
};

/** The replicated tables of one node. */
class Replica {
  readonly table = new AssignmentTable();
  readonly operations = new OperationTable();

  apply({ index, batch = { atMs: 0, commands: [] } }: CommittedEntry): QueueChange[] {
    const begin = (one: OperateCommand) => this.operations.begin(one, index, batch.atMs);
    return [...stepsOf(batch, begin)].flatMap((part) => this.table.apply(index, part.batch));
  }
}

/**
 * Redis and `#latest` apply each entry immediately, so they show the state that the leader has to predict. The
 * leader's own replica learns of an entry only when it commits.
 */
class Harness {
  readonly #redis: Redis;
  readonly #log: AppliedLog;
  readonly #latest = new Replica();
  readonly #committed = new Replica();
  readonly #inFlight: { entry: CommittedEntry; outcome: ApplyOutcome }[] = [];
  readonly #workers = new WorkerDirectory(1_000, 0, 500);
  readonly #pending: PendingSet;
  readonly #speculative: SpeculativeState;
  readonly #fences = new Map(IDS.map((id): [string, number[]] => [id, []]));
  readonly #sent: OperateCommand[] = [];
  #nowMs = AT_MS;

  constructor(redis: Redis) {
    this.#redis = redis;
    this.#log = new AppliedLog(redis, "test");
    const gates = new QueueGates();
    const promotions = new PromotionClock(Date.now, () => undefined);
    promotions.stop();
    this.#pending = new PendingSet({ gate: gates });
    this.#speculative = new SpeculativeState({
      table: this.#committed.table,
      operations: this.#committed.operations,
      workers: this.#workers,
      pending: this.#pending,
      gates,
      promotions,
    });
    for (const nodeId of NODES) {
      this.#workers.attach(workerHello(nodeId, { concurrency: 1, types: ["process"] }), 0, 0);
      this.#workers.recordGrant(nodeId, 0);
    }
  }

  async submit(deadlinesMs: readonly number[]): Promise<void> {
    const submits = IDS.map((id, at) =>
      definition(id, { requires: [], deadlineMs: deadlinesMs[at] ?? 0 }),
    );
    await this.#append(this.#propose({ ...EMPTY_OUTGOING, submits }));
  }

  async run(next: Step): Promise<void> {
    this.#nowMs += next.elapsedMs;
    const operations = next.operations.flatMap((one) => this.#operation(one));
    const finishes: Finish[] = [];
    const releases: Release[] = [];
    const rejected: CommandKind[] = [];
    for (const one of next.reports) {
      const value = this.#report(one);
      if ("outcome" in value) {
        if (this.#speculative.recordFinish(value)) finishes.push(value);
        else rejected.push(finish(value));
      } else if (this.#speculative.recordRelease(value)) releases.push(value);
      else rejected.push({ $case: "release", value: { releases: [value] } });
    }
    // Only an entry in flight can end an attempt without the leader's knowledge.
    const maxSuperseded = this.#inFlight.length > 0 ? finishes.length + releases.length : 0;
    const others = next.overdue.map((id) => ({ kind: overdue(id) }));
    const kinds = this.#propose({ ...EMPTY_OUTGOING, finishes, releases, operations, others });
    // A real leader drops rejected reports. Here they are logged to show that they would have had no effect.
    kinds.push(...rejected, promote(10), ...(next.assigns ? this.#assign() : []));

    const { changes, outcome } = await this.#append(kinds);
    const endings = changes.flatMap((change): (Finish | Release)[] => {
      if (change.kind === "finished") return [change.finish];
      return change.kind === "released" ? [change.release] : [];
    });
    const accepted = new Set([...finishes, ...releases]);
    expect(endings.filter((one) => !accepted.has(one))).toEqual([]);
    expect(accepted.size - endings.length).toBeLessThanOrEqual(maxSuperseded);
    expect(outcome.stale).toHaveLength(next.reports.length - endings.length);
    expect(outcome.contradictions).toEqual([]);

    const running = next.reassigned.filter((id) => this.#latest.table.get(id) !== undefined);
    if (running.length > 0) await this.#append([assign(running, { nodeId: "other" })]);
    this.#commitUntil(next.inFlight);
    await this.#compare();
  }

  #report({ taskId: id, kind, age }: ValueOf<typeof report>): Finish | Release {
    const fence = this.#fences.get(id)?.at(-1 - age) ?? 0;
    const lost = { taskId: id, fence, reason: AttemptOutcome.LOST, cause: "", runAtMs: 0 };
    switch (kind) {
      case "completed":
        return completed(id, fence);
      case "failed":
        return failed(id, fence, this.#nowMs + 10);
      case "dead":
        return dead(id, fence);
      case "lost":
        return lost;
      case "lapsed":
        return { ...lost, reason: AttemptOutcome.LAPSED };
      case "delayed":
        return { ...lost, runAtMs: this.#nowMs + 10 };
      case "suspended": {
        const suspension = {
          sleeps: [],
          events: [],
          retries: [],
          childIds: [],
          children: false,
          snoozeMs: 10,
        };
        return { ...lost, reason: AttemptOutcome.SUSPENDED, suspension };
      }
    }
  }

  #operation({ taskId: id, kind }: Step["operations"][number]): OperateCommand[] {
    if (kind === "resend") return this.#sent.slice(-2, -1);
    const operation = { id: `${this.#sent.length}`, expiresAtMs: AT_MS + 60_000, fingerprint: "" };
    const command = { kind: kind === "cancel" ? cancel(id) : retry(id) };
    this.#sent.push({ operation, command, note: Buffer.alloc(0) });
    return this.#sent.slice(-1);
  }

  #propose(outgoing: Outgoing): CommandKind[] {
    this.#speculative.recordEntry(outgoing, this.#log.lastIndex + 1, this.#nowMs);
    return commandsOf(outgoing).flatMap(({ kind }) => kind ?? []);
  }

  #assign(): CommandKind[] {
    const policy = leastLoadedPolicy();
    const decision = matchTasks(this.#pending, this.#workers, policy, IDS.length, this.#nowMs);
    this.#speculative.recordAssignments(
      decision.assigns,
      decision.overdue,
      this.#log.lastIndex + 1,
    );
    const assigns = decision.assigns.map((value): CommandKind => ({ $case: "assign", value }));
    return [...assigns, overdue(...decision.overdue)];
  }

  async #append(kinds: CommandKind[]): Promise<{ changes: QueueChange[]; outcome: ApplyOutcome }> {
    const outcome = await this.#log.append(kinds, this.#nowMs);
    const entry = this.#log.entries.at(-1) as CommittedEntry;
    this.#inFlight.push({ entry, outcome });
    return { changes: this.#latest.apply(entry), outcome };
  }

  #commitUntil(inFlight: number): void {
    while (this.#inFlight.length > inFlight) this.#commit();
  }

  /** Commits the oldest entry, and passes its outcome to the leader as RedisProgress does. */
  #commit(): void {
    const { entry, outcome } = this.#inFlight.shift() ?? expect.unreachable();
    const { index } = entry;
    const changes = this.#committed.apply(entry);
    this.#speculative.committed(changes);
    for (const change of changes) {
      if (change.kind === "assigned")
        this.#fences.get(change.running.assignment.taskId)?.push(index);
    }
    for (const task of outcome.promoted) {
      if (this.#speculative.isTakenSince(task.id, index)) continue;
      this.#pending.add(pendingFromRedis(task), index);
    }
    this.#speculative.redisReached(index);
  }

  async #compare(): Promise<void> {
    const stored = await this.#redis.mgetBuffer(IDS.map((id) => this.#log.keys.task(id)));
    const states = stored.map((bytes) => decodeRunState(bytes ?? Buffer.alloc(0)));
    const isDrained = this.#inFlight.length === 0;
    for (const [at, id] of IDS.entries()) {
      const { status, workerId, fence, attempts, losses, lapses, options } = states[at] as RunState;
      const counts = { attempts, losses, lapses, deadlineAtMs: options.deadlineAtMs };

      const running = this.#latest.table.get(id);
      expect(running !== undefined, `${id} is in the table`).toBe(status === TaskStatus.RUNNING);
      if (running !== undefined) {
        const { assignment } = running;
        expect([running.nodeId, running.fence]).toEqual([workerId, fence]);
        expect({ ...assignment, attempts: assignment.attempt }).toMatchObject(counts);
      }

      // The leader may learn late that a task is pending, but must never assume it wrongly.
      const pending = this.#pending.get(id);
      if (pending !== undefined || isDrained) {
        expect(pending !== undefined, `${id} is pending`).toBe(status === TaskStatus.PENDING);
      }
      if (pending !== undefined) expect(pending).toMatchObject(counts);
    }
    for (const nodeId of NODES) {
      const count = this.#latest.table.countOfNode(nodeId);
      const occupied = this.#workers.get(nodeId)?.running;
      if (isDrained)
        expect([occupied, this.#speculative.runningOn(nodeId)]).toEqual([count, count]);
      else expect(occupied).toBeGreaterThanOrEqual(count);
    }
  }
}

let redis: Redis;
withFreshRedis((client) => (redis = client));

const ASSIGN: Step = {
  elapsedMs: 0,
  reports: [],
  operations: [],
  overdue: [],
  assigns: true,
  reassigned: [],
  inFlight: 1,
};
const CANCEL_AND_RETRY: Step["operations"] = [
  { taskId: "a", kind: "cancel" },
  { taskId: "a", kind: "retry" },
];
const LAPSE: Step = { ...ASSIGN, reports: [{ taskId: "a", kind: "lapsed", age: 0 }], inFlight: 0 };
/** Rare sequences, in which an entry overtakes an assignment that is still in flight. */
const EXAMPLES: Step[][] = [
  [ASSIGN, { ...ASSIGN, operations: CANCEL_AND_RETRY }, LAPSE],
  [ASSIGN, { ...ASSIGN, overdue: ["a"] }, { ...LAPSE, assigns: false }],
];

test("the speculative state, the assignment table and Redis agree after every entry", async () => {
  const deadlinesMs = fc.tuple(...IDS.map(() => fc.constantFrom(0, 20, 40, 100)));
  const steps = fc.array(step, { maxLength: 40, size: "max" });
  await fc.assert(
    fc.property(deadlinesMs, steps, async (deadlines, all) => {
      await redis.flushall();
      const harness = new Harness(redis);
      await harness.submit(deadlines);
      for (const next of all) await harness.run(next);
    }),
    { seed: SEED, numRuns: RUNS, examples: EXAMPLES.map((all) => [[0, 0, 0], all]) },
  );
});
