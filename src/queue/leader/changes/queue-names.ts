// While this node leads, removes the queues that are no longer used from the lists and metrics. Applications create a
// queue for every tenant or import. A forgotten queue keeps its variables, and its next task lists it again.
import { repeat, type StopRepeating } from "../../../platform/timers/repeat.js";
import type { QueueLeader } from "../leader.js";
import type { Logger } from "../../../platform/telemetry/logger.js";
import type { QueueReader } from "../../redis/queue-reader.js";
import type { QueueMachine } from "../../state/queue-machine.js";

/** How long a queue stays listed without tasks, settings, schedules or workers. */
const MAX_UNUSED_MS = 7 * 86_400_000;
const CHECK_INTERVAL_MS = 10_000;
/** The maximum number of queues in one check, and in one command. Either takes Redis a few milliseconds. */
const PAGE_SIZE = 250;

interface QueueNamesParts {
  readonly leadership: { readonly leader: QueueLeader | undefined; requireLeader(): QueueLeader };
  readonly machine: QueueMachine;
  readonly redis: { readonly queues: QueueReader };
  readonly now: () => number;
  readonly logger: Pick<Logger, "debug">;
}

export class QueueNames {
  readonly #parts: QueueNamesParts;
  /** The queues that got a task since the last check. A check would miss a task that is removed when it finishes. */
  #submittedTo = new Set<string>();
  /** The next check starts after this name. */
  #cursor = "";
  #isChecking = false;
  /** The command that waits for the one in flight, and that further names can still join. */
  #next: { readonly names: string[]; readonly committed: Promise<unknown> } | undefined;
  #lastCommand: Promise<unknown> = Promise.resolve();
  #stopChecking: StopRepeating | undefined;

  constructor(parts: QueueNamesParts) {
    this.#parts = parts;
    parts.machine.onApplied(({ changes }) => {
      if (parts.leadership.leader === undefined) return;
      for (const change of changes)
        if (change.kind === "submitted") this.#submittedTo.add(change.task.queue);
    });
  }

  start(): void {
    this.#stopChecking = repeat(() => void this.#check(), CHECK_INTERVAL_MS);
  }

  stop(): void {
    this.#stopChecking?.();
  }

  /** Forgets a queue, unless it has tasks or settings. Resolves on commit. @throws QueueError "not_leader" */
  async forget(name: string): Promise<void> {
    const { machine, leadership } = this.#parts;
    if (machine.queues.get(name) !== undefined) return;
    if (this.#next === undefined || this.#next.names.length >= PAGE_SIZE) {
      const names: string[] = [];
      const committed = this.#lastCommand.then(() => {
        if (this.#next?.names === names) this.#next = undefined;
        const value = { rules: [], limit: 0, forgotten: { names } };
        return leadership.requireLeader().command({ $case: "expire", value });
      });
      this.#next = { names, committed };
      this.#lastCommand = committed.catch(() => undefined);
    }
    this.#next.names.push(name);
    await this.#next.committed;
  }

  async #check(): Promise<void> {
    const { leadership, logger } = this.#parts;
    const { leader } = leadership;
    const submittedTo = this.#submittedTo;
    this.#submittedTo = new Set();
    if (leader === undefined || this.#isChecking) return;
    this.#isChecking = true;
    try {
      let forgotten = await this.#checkPage(leader, submittedTo);
      // Queues tend to fall out of use together.
      while (forgotten > 0 && this.#cursor !== "") forgotten = await this.#checkPage(leader, []);
    } catch (error) {
      logger.debug({ err: error }, "unused queues were not checked");
    } finally {
      this.#isChecking = false;
    }
  }

  /** Returns how many of the next queues were unused. */
  async #checkPage(leader: QueueLeader, submittedTo: Iterable<string>): Promise<number> {
    const { redis, now } = this.#parts;
    const names = await redis.queues.names(this.#cursor, PAGE_SIZE);
    this.#cursor = names[PAGE_SIZE - 1] ?? "";
    if (names.length === 0) return 0;
    const inUse = this.#namesInUse(leader);
    const used = [...submittedTo, ...names.filter((name) => inUse.has(name))];
    const nowMs = Math.floor(now());
    const unused = await redis.queues.findUnused(names, {
      used,
      nowMs,
      beforeMs: nowMs - MAX_UNUSED_MS,
    });
    await Promise.all(unused.map((name) => this.forget(name)));
    return unused.length;
  }

  /** The uses that Redis does not know of. A worker that takes every queue uses none in particular. */
  #namesInUse({ workers }: QueueLeader): ReadonlySet<string | undefined> {
    const { queues, schedules, table } = this.#parts.machine;
    return new Set([
      ...queues.names(),
      ...Array.from(schedules.all(), ({ schedule }) => schedule.task?.queue),
      ...Array.from(table.tasks(), ({ assignment }) => assignment.queue),
      ...[...workers.all()].flatMap(({ hello }) => hello.queues),
    ]);
  }
}
