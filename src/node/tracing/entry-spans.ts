// Creates the leader's spans for log entries. An entry that submits, assigns or ends a traced task adds three
// spans to its trace. `raft commit` lasts from the proposal until a majority has the entry, `raft persist`
// until it is on the leader's disk, and `redis apply` from the commit until Redis has applied it.
import type { Span } from "@opentelemetry/api";
import type { Command, CommandBatch } from "../../gen/mesh/v1/command.js";
import { failSpan } from "../../platform/tracing/send-spans.js";
import { spanAttribute, type Tracing } from "../../platform/tracing/tracing.js";
import type { TracedTask, TracedTasks } from "./attempt-spans.js";
import { contextOf } from "../../platform/tracing/propagation.js";

/** Limits the traces per entry, which may hold thousands of tasks. */
const MAX_TRACES_PER_ENTRY = 100;
/** Limit on entries waiting for the disk or Redis. Further entries get no spans. */
const MAX_ENTRIES = 1_000;

export interface ProposedEntry {
  readonly index: number;
  readonly term: number;
  readonly batch: CommandBatch;
}

/** The spans of an entry in one trace. */
interface TraceSpans {
  readonly start: (name: string) => Span;
  readonly commit: Span;
  readonly persist: Span;
  apply?: Span;
}

interface TracedCommands {
  readonly task: TracedTask;
  readonly names: string[];
}

interface Entry {
  readonly term: number;
  readonly traces: readonly TraceSpans[];
  isPersisted: boolean;
  isCommitted: boolean;
  isInRedis: boolean;
}

export class EntrySpans {
  readonly #tracing: Tracing;
  readonly #tasks: TracedTasks;
  /** By index, in the order of the log. */
  readonly #entries = new Map<number, Entry>();

  constructor(tracing: Tracing, tasks: TracedTasks) {
    this.#tracing = tracing;
    this.#tasks = tasks;
  }

  /** Call when this leader has proposed an entry. */
  proposed({ index, term, batch }: ProposedEntry): void {
    const commands = new Map<string, TracedCommands>();
    for (const command of batch.commands) this.#collectCommand(command, commands);
    if (commands.size === 0 || this.#entries.size >= MAX_ENTRIES) return;
    const traced = [...commands.values()].slice(0, MAX_TRACES_PER_ENTRY);
    const traces = traced.map((one) => this.#startTraceSpans(index, term, one));
    const stage = { isPersisted: false, isCommitted: false, isInRedis: false };
    this.#entries.set(index, { term, traces, ...stage });
  }

  /** Call when the leader's log is on disk up to `index`. */
  persisted(index: number): void {
    for (const [entryIndex, entry] of this.#entries) {
      if (entryIndex > index) return;
      if (entry.isPersisted) continue;
      entry.isPersisted = true;
      for (const { persist } of entry.traces) persist.end();
      // A majority and Redis may be faster than the leader's own disk.
      if (entry.isInRedis) this.#entries.delete(entryIndex);
    }
  }

  /** Call when an entry is committed and applied on this node. */
  committed(index: number, term: number): void {
    const entry = this.#entries.size === 0 ? undefined : this.#entries.get(index);
    if (entry?.term !== term) return;
    entry.isCommitted = true;
    for (const trace of entry.traces) {
      trace.commit.end();
      trace.apply = trace.start("redis apply");
    }
  }

  /** Call when Redis has applied the log up to `index`. */
  appliedToRedis(index: number): void {
    for (const [entryIndex, entry] of this.#entries) {
      if (entryIndex > index) return;
      if (entry.isInRedis) continue;
      entry.isInRedis = true;
      for (const { apply } of entry.traces) apply?.end();
      if (entry.isPersisted) this.#entries.delete(entryIndex);
    }
  }

  /**
   * Call when this node steps down. Uncommitted entries are marked as failed, because their outcome is unknown
   * here.
   */
  steppedDown(): void {
    for (const { traces, isCommitted } of this.#entries.values()) {
      if (isCommitted) continue;
      for (const { commit } of traces) failSpan(commit, "leadership_lost");
    }
    this.#entries.clear();
  }

  /** Collects the names of the commands that affect traced tasks, by trace. */
  #collectCommand({ kind }: Command, byTrace: Map<string, TracedCommands>): void {
    const add = (taskId: string): void => {
      const task = this.#tasks.get(taskId);
      if (task === undefined || kind === undefined) return;
      const names = byTrace.get(task.traceparent)?.names;
      if (names === undefined) byTrace.set(task.traceparent, { task, names: [kind.$case] });
      else if (names.at(-1) !== kind.$case) names.push(kind.$case);
    };
    switch (kind?.$case) {
      case "submit":
        for (const task of kind.value.tasks) {
          // The leader may assign the task before its submission is committed.
          this.#tasks.track(task);
          add(task.id);
        }
        break;
      case "assign":
        for (const { taskId } of kind.value.assignments) add(taskId);
        break;
      case "finish":
        for (const { taskId } of kind.value.outcomes) add(taskId);
        break;
      case "release":
        for (const { taskId } of kind.value.releases) add(taskId);
        break;
      default:
        break;
    }
  }

  #startTraceSpans(index: number, term: number, { task, names }: TracedCommands): TraceSpans {
    const attributes = {
      [spanAttribute.index]: index,
      [spanAttribute.term]: term,
      [spanAttribute.commands]: names,
    };
    const parent = contextOf(task, "remote");
    const start = (name: string): Span =>
      this.#tracing.tracer.startSpan(name, { attributes }, parent);
    return { start, commit: start("raft commit"), persist: start("raft persist") };
  }
}
