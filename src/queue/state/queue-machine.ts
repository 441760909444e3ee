// The queue's Raft state machine. Every node applies committed entries here in order, and listeners are
// notified of the changes.
import type { Command, CommandBatch, OperateCommand } from "../../gen/mesh/v1/command.js";
import { AbortedAttempts } from "./aborted-attempts.js";
import { AssignmentTable } from "./assignment-table.js";
import type { QueueChange } from "../../contract/worker-protocol.js";
import { QueueTable } from "./queue-table.js";
import { DefinitionCache } from "./definition-cache.js";
import { changedTasksOf } from "./definition-rules.js";
import { DrainTable } from "./drain-table.js";
import { MeshVersion } from "./mesh-version.js";
import { committedEntry, type CommittedEntry } from "./committed-entry.js";
import { ScheduleRunTable } from "./schedule-runs.js";
import { ScheduleTable } from "./schedule-table.js";
import {
  type Entry,
  logIndex,
  type LogIndex,
  type SnapshotMeta,
  type StateMachine,
  type StateSnapshot,
} from "../../raft/index.js";
import { DecodedEntries, encodedSubmissions } from "./entry-cache.js";
import { type Step, stepsOf, pendingResponse, innerKind } from "./operation-steps.js";
import { OperationTable } from "./operation-table.js";
import { replicatedTables } from "./replicated-tables.js";
import { readTables, RECOVERED_FORMAT, tableFrames } from "./snapshot-format.js";
import { TokenTable } from "./token-table.js";
import { TypeTable } from "./type-table.js";
import { WorkerStatistics } from "./worker-stats.js";
import { WorkerTable } from "./worker-table.js";
import { outdatesSnapshots } from "../old-formats/snapshots.js";
import { RULE } from "../old-formats/rules.js";

/** Cache limit for the definitions that assignees and deduplication need. */
const MAX_DEFINITION_BYTES = 24 * 1024 * 1024;
/** About 40,000 submissions. */
const MAX_DECODED_BYTES = 4 * 1024 * 1024;

type SnapshotIndex = Pick<SnapshotMeta, "index">;

export interface AppliedEntry {
  readonly index: number;
  readonly term: number;
  readonly changes: readonly QueueChange[];
  /** Whether the entry may have changed the settings. See `settings`. */
  readonly changesSettings: boolean;
  /** See `ExpireCommand.forgotten`. */
  readonly forgottenQueues: readonly string[];
  /** The queues that a client has removed. */
  readonly removedQueues: readonly string[];
}

/** The tables as of one log entry. */
export interface TableImage {
  readonly tableIndex: number;
  readonly lastAtMs: number;
  /** In the snapshot format. */
  readonly frames: Iterable<Uint8Array>;
}

/** Supplies the part of a snapshot that is in Redis: the tasks. */
export interface SnapshotSource {
  take(machine: QueueMachine, signal: AbortSignal): Promise<StateSnapshot | undefined>;
  /** The log must keep the entries after this index. */
  mayCompactThrough(): number;
}

export class QueueMachine implements StateMachine {
  readonly #source: SnapshotSource | undefined;
  readonly #onConflict: (text: string) => void;
  readonly table = new AssignmentTable();
  readonly schedules = new ScheduleTable();
  readonly scheduleRuns = new ScheduleRunTable(this.schedules);
  readonly workers = new WorkerTable();
  readonly drains = new DrainTable();
  readonly queues = new QueueTable();
  readonly aborted = new AbortedAttempts(this.queues);
  readonly types = new TypeTable();
  readonly tokens = new TokenTable();
  readonly version = new MeshVersion();
  readonly operations = new OperationTable();
  readonly definitions = new DefinitionCache(MAX_DEFINITION_BYTES);
  readonly statistics = new WorkerStatistics();
  readonly #tables = replicatedTables(this);
  readonly #restoreListeners = new Set<(meta: SnapshotIndex, tableIndex: number) => void>();
  /** After a restore, the tables already reflect the entries up to this index. */
  #tableIndex = 0;
  readonly #recentEntries = new DecodedEntries(MAX_DECODED_BYTES);
  /** By index, until it is applied. Bounded by Raft's limit on uncommitted entries. */
  readonly #proposed = new Map<number, CommittedEntry>();
  readonly #listeners = new Set<(entry: AppliedEntry) => void>();
  #firstCachedIndex = 0;
  #appliedIndex = 0;
  #lastAtMs = 0;
  #snapshotNeededAt = 0;
  #recoveredIndex: number | undefined;

  /**
   * @param source if omitted, no snapshots are taken
   * @param onConflict called when a conflicting assignment in the log is ignored
   */
  constructor(source?: SnapshotSource, onConflict: (text: string) => void = () => undefined) {
    this.#source = source;
    this.#onConflict = onConflict;
  }

  get appliedIndex(): number {
    return this.#appliedIndex;
  }

  /** The log time of the newest entry. A new leader's clock must not be behind it. */
  get lastAtMs(): number {
    return this.#lastAtMs;
  }

  /** Fences up to this index are from before the latest recovery; undefined if there was none. */
  get recoveredIndex(): number | undefined {
    return this.#recoveredIndex;
  }

  /** Calls the listener after each entry. Returns a function that unsubscribes. */
  onApplied(listener: (entry: AppliedEntry) => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  /** Calls the listener after a snapshot has replaced the state. Returns a function that unsubscribes. */
  onRestored(listener: (meta: SnapshotIndex, tableIndex: number) => void): () => void {
    this.#restoreListeners.add(listener);
    return () => this.#restoreListeners.delete(listener);
  }

  /**
   * Remembers an entry that this leader proposed, so that it need not be decoded when committed. Its batch must be
   * exactly what its bytes decode to.
   */
  recordProposed(entry: CommittedEntry): void {
    this.#proposed.set(entry.index, entry);
  }

  /**
   * Skips the definitions of the entries before `index`, as a snapshot does. Caching them is most of the cost of a
   * long replay, and later entries would evict them.
   */
  cacheDefinitionsFrom(index: number): void {
    this.#firstCachedIndex = index;
  }

  /** Applies committed entries in order, and notifies the listeners after each. */
  apply(entries: readonly Entry[]): void {
    for (const entry of entries) {
      const proposed = this.#takeProposed(entry);
      const committed = proposed ?? committedEntry(entry);
      const changes = this.#applyEntry(committed, entry.data);
      this.#appliedIndex = entry.index;
      this.#lastAtMs = Math.max(this.#lastAtMs, committed.batch?.atMs ?? 0);
      if (proposed !== undefined) this.#recentEntries.push(proposed, entry.data.length);
      for (const change of changes) this.#markEnding(change);
      if (committed.batch?.commands.some(removesTasks) === true) this.definitions.markRemoval();
      this.statistics.count(changes);
      if (committed.batch?.commands.some(outdatesSnapshots) === true)
        this.#snapshotNeededAt = entry.index;
      const changesSettings = committed.batch?.commands.some(isSetting) === true;
      const forgottenQueues = committed.batch?.commands.flatMap(queuesForgottenBy) ?? [];
      const removedQueues = committed.batch?.commands.flatMap(queuesRemovedBy) ?? [];
      const { index, term } = entry;
      const applied = { index, term, changes, changesSettings, forgottenQueues, removedQueues };
      for (const listener of this.#listeners) listener(applied);
    }
  }

  /** Takes a snapshot. Undefined if there is no snapshot source, or it is unavailable. */
  snapshot(_applied: LogIndex, signal: AbortSignal): Promise<StateSnapshot | undefined> {
    return this.#source?.take(this, signal) ?? Promise.resolve(undefined);
  }

  /**
   * The index from which a new snapshot is needed, or 0. An earlier one may lack completed tasks, or comes from
   * a recovery.
   */
  get snapshotNeededAt(): number {
    return this.#snapshotNeededAt;
  }

  /** The log must keep the entries after this index. */
  mayCompactThrough(): LogIndex {
    return logIndex(this.#source?.mayCompactThrough() ?? this.#appliedIndex);
  }

  /** Encodes the tables immediately, so that later entries do not affect the image. */
  tableImage(): TableImage {
    const frames = this.#tables.flatMap(({ name, records }) => [...tableFrames(name, records())]);
    const tableIndex = Math.max(this.#tableIndex, this.#appliedIndex);
    return { tableIndex, lastAtMs: this.#lastAtMs, frames };
  }

  /** The settings tables, as snapshot frames. */
  settings(): { readonly index: number; readonly tables: Uint8Array } {
    const frames = this.#tables
      .filter((table) => table.isSetting)
      .flatMap(({ name, records }) => [...tableFrames(name, records())]);
    return { index: this.#appliedIndex, tables: Buffer.concat(frames) };
  }

  /**
   * Restores the tables from a snapshot. The tasks that follow them are read only if Redis needs them. A
   * rejected snapshot changes nothing.
   * @throws SnapshotUnreadable, VersionTooNew, and what `content` throws
   */
  async restore(meta: SnapshotIndex, content: AsyncIterable<Uint8Array>): Promise<void> {
    const { header, restore } = await readTables(content, this.#tables);
    restore();
    this.#recentEntries.clear();
    this.#proposed.clear();
    this.definitions.markMissingThrough(header.lastAtMs);
    this.#appliedIndex = meta.index;
    this.#tableIndex = header.tableIndex;
    this.#recoveredIndex = header.recoveredIndex;
    if (header.format === RECOVERED_FORMAT) this.#snapshotNeededAt = meta.index + 1;
    this.#lastAtMs = Math.max(this.#lastAtMs, header.lastAtMs);
    for (const listener of this.#restoreListeners) listener(meta, header.tableIndex);
  }

  /** The entry, if this node proposed it and applied it recently. */
  recentEntry(index: number): CommittedEntry | undefined {
    return this.#recentEntries.get(index);
  }

  /** The log is authoritative: an entry of another term is not the proposed one. */
  #takeProposed({ index, term }: Entry): CommittedEntry | undefined {
    const proposed = this.#proposed.get(index);
    this.#proposed.delete(index);
    return proposed?.term === term ? proposed : undefined;
  }

  /** Applies the entry to the tables, unless a restored snapshot already includes it. */
  #applyEntry({ index, batch }: CommittedEntry, data: Uint8Array): readonly QueueChange[] {
    if (batch === undefined) return [];
    const submissions = index < this.#firstCachedIndex ? undefined : encodedSubmissions(data);
    if (submissions === undefined) this.definitions.markMissingThrough(batch.atMs);
    else this.definitions.listed.add(index, batch.commands);
    if (index <= this.#tableIndex) {
      // The table shows which unexpired operations took effect. Expired ones no longer matter.
      const tookEffect = ({ operation }: OperateCommand): boolean =>
        this.operations.get(operation?.id ?? "")?.index === index;
      for (const step of stepsOf(batch, tookEffect)) {
        if (submissions !== undefined) this.#cacheDefinitions(step, submissions);
        this.#markEndings(step.batch);
      }
      return [];
    }
    this.version.apply(index, batch);
    const previousConflict = this.table.conflict;
    const changes: QueueChange[] = [];
    const begin = (operate: OperateCommand): boolean =>
      this.operations.begin(operate, index, batch.atMs);
    for (const step of stepsOf(batch, begin)) {
      if (submissions !== undefined) this.#cacheDefinitions(step, submissions);
      changes.push(...this.#applyStep(index, step));
    }
    const { conflict } = this.table;
    if (conflict !== undefined && conflict !== previousConflict) this.#onConflict(conflict);
    return changes;
  }

  #applyStep(index: number, { batch, operationId }: Step): readonly QueueChange[] {
    const buildResponse = operationId === undefined ? undefined : pendingResponse(this, batch);
    this.schedules.apply(index, batch);
    this.drains.apply(batch);
    this.queues.apply(batch);
    this.types.apply(batch);
    this.workers.apply(batch);
    this.tokens.apply(index, batch);
    if (operationId !== undefined && buildResponse !== undefined) {
      this.operations.recordResponse(operationId, buildResponse());
    }
    const changes = this.table.apply(index, batch, this.version.active);
    this.aborted.apply(index, batch, changes, this.version.active);
    if (this.version.active >= RULE.SCHEDULE_RUNS) this.scheduleRuns.apply(batch, changes);
    return changes;
  }

  /**
   * Updates the definition cache for the step's submissions and edits.
   * @param submissions the entry's remaining encoded submissions
   */
  #cacheDefinitions({ batch, operationId }: Step, submissions: Uint8Array[]): void {
    for (const { kind } of batch.commands) {
      if (kind?.$case === "edit")
        for (const id of kind.value.taskIds) this.definitions.markEdited(id);
      for (const { changes } of kind?.$case === "transact" ? kind.value.transactions : [])
        for (const { id } of changedTasksOf(changes)) this.definitions.markEdited(id);
      if (kind?.$case !== "submit") continue;
      const encoded = operationId === undefined ? submissions.shift() : undefined;
      this.definitions.add(kind.value.tasks, encoded);
    }
  }

  /** For an entry that the restored tables already include, updates only the definition cache. */
  #markEndings({ commands }: CommandBatch): void {
    for (const { kind } of commands) {
      if (kind?.$case === "finish") {
        for (const { taskId, outcome } of kind.value.outcomes) {
          if (outcome?.$case === "retry") this.definitions.markStarted(taskId);
          else this.definitions.markFinished(taskId);
        }
      } else if (kind?.$case === "release") {
        for (const { taskId } of kind.value.releases) this.definitions.markStarted(taskId);
      } else if (kind?.$case === "cancel" || kind?.$case === "overdue") {
        for (const taskId of kind.value.taskIds) this.definitions.markFinished(taskId);
      }
    }
  }

  #markEnding(change: QueueChange): void {
    switch (change.kind) {
      case "finished":
        if (change.finish.outcome?.$case === "retry")
          this.definitions.markStarted(change.finish.taskId);
        else this.definitions.markFinished(change.finish.taskId);
        break;
      case "released":
        if (change.release.unstarted !== true) this.definitions.markStarted(change.release.taskId);
        break;
      case "cancelled":
      case "overdue":
        this.definitions.markFinished(change.taskId);
        break;
      // Only Redis knows whether a retry takes effect: a completed task is not retried.
      case "retried":
      case "submitted":
      case "assigned":
      case "settled":
        break;
    }
  }
}

function isSetting({ kind }: Command): boolean {
  switch (kind?.$case) {
    case "operate":
      return kind.value.command !== undefined && isSetting(kind.value.command);
    case "configureQueue":
    case "configureLimit":
    case "putSchedule":
    case "deleteSchedule":
    case "fireSchedule":
    case "pauseSchedule":
    case "syncSchedules":
    case "resolveOccurrences":
    case "drainNode":
    case "declareTypes":
    case "changeTokens":
    case "activateVersion":
      return true;
    default:
      return false;
  }
}

function removesTasks(command: Command): boolean {
  const kind = innerKind(command);
  return kind?.$case === "expire" || kind?.$case === "drop" || kind?.$case === "transact";
}

function queuesForgottenBy({ kind }: Command): readonly string[] {
  return (kind?.$case === "expire" && kind.value.forgotten?.names) || [];
}

function queuesRemovedBy(command: Command): readonly string[] {
  const kind = innerKind(command);
  return kind?.$case === "configureQueue" && kind.value.removesKeys === true
    ? [kind.value.name]
    : [];
}
