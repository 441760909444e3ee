// All that a node tells of tasks in spans, where it traces: whoever puts the node together hands it the facts
// as they come, from Raft, the log and Redis, and none of these knows of it.
import type { TaskDefinition } from "../../gen/mesh/v1/task.js";
import type { Applier } from "../../queue/leader/redis-sync.js";
import type { AppliedEntry } from "../../queue/state/queue-machine.js";
import { logField, type Logger } from "../../platform/telemetry/logger.js";
import { sendScheduled } from "../../platform/tracing/send-spans.js";
import { attemptContext, isSampled } from "../../platform/tracing/trace-context.js";
import type { Tracing } from "../../platform/tracing/tracing.js";
import type { TaskAssignment } from "../../worker/attempts/attempt.js";
import { AttemptSpans } from "./attempt-spans.js";
import { CallSpans } from "./call-spans.js";
import { EntrySpans, type ProposedEntry } from "./entry-spans.js";
import { TracedTasks } from "./traced-tasks.js";
import type { StepWrite } from "../../gen/mesh/v1/steps.js";

type TracedAttempt = Pick<TaskAssignment, "traceparent" | "taskId" | "fence">;

export interface NodeSpansOptions {
  readonly nodeId: string;
  /** Newest entry that was on disk when this process started: what it did has been told. */
  readonly bornAtIndex: number;
}

export class NodeSpans {
  readonly calls: CallSpans;
  readonly #tracing: Tracing;
  readonly #bornAtIndex: number;
  readonly #tasks = new TracedTasks();
  readonly #attempts: AttemptSpans;
  readonly #entries: EntrySpans;

  constructor(tracing: Tracing, { nodeId, bornAtIndex }: NodeSpansOptions) {
    this.#tracing = tracing;
    this.#bornAtIndex = bornAtIndex;
    this.calls = new CallSpans(tracing);
    this.#attempts = new AttemptSpans(tracing, nodeId, this.#tasks);
    this.#entries = new EntrySpans(tracing, this.#tasks);
  }

  /** This node leads, and has put an entry into its log. */
  proposed(entry: ProposedEntry): void {
    this.#entries.proposed(entry);
  }

  /** The disk of this node has the log up to here. */
  persisted(index: number): void {
    this.#entries.persisted(index);
  }

  /** An entry was applied to the tables of this node. @param leads whether it leads */
  applied({ index, term, changes }: AppliedEntry, leads: boolean): void {
    this.#entries.committed(index, term);
    const isNew = index > this.#bornAtIndex;
    for (const change of changes) {
      if (isNew || change.kind === "submitted") this.#attempts.changed(change, leads);
    }
  }

  /** The same, and what Redis shows by it is told. */
  watched(applier: Applier): Applier {
    return {
      appliedIndex: () => applier.appliedIndex(),
      prove: () => applier.prove(),
      apply: async (entries) => {
        const outcomes = await applier.apply(entries);
        this.#entries.shown(entries.at(-1)?.index ?? 0);
        return outcomes;
      },
    };
  }

  /** A schedule submits a task; returns its traceparent, which is empty where it is not traced. */
  scheduled(task: TaskDefinition): string {
    return sendScheduled(this.#tracing, task);
  }

  /** This node leads, and has stored a step. */
  stepStored(step: StepWrite): void {
    this.#attempts.stepStored(step);
  }

  /** This node leads no more. */
  deposed(): void {
    this.#entries.deposed();
  }

  /** Tasks were read in Redis that the log has told of long ago. */
  found(tasks: Iterable<TaskDefinition>): void {
    for (const task of tasks) this.#tasks.learn(task);
  }

  /** The logger with what ties its lines to the span of an attempt, where its task is traced. */
  loggerOf(logger: Logger, { traceparent, taskId, fence }: TracedAttempt): Logger {
    const context = isSampled(traceparent) && attemptContext(traceparent, taskId, fence);
    if (!context) return logger;
    const { traceId, spanId } = context;
    return logger.child({ [logField.traceId]: traceId, [logField.spanId]: spanId });
  }

  /** Sends what has not been sent, for up to a second. */
  close(): Promise<void> {
    return this.#tracing.close();
  }
}
