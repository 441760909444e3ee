// Builds the snapshot with which a recovered mesh starts, for every kind of recovery. It has the tasks of
// the surviving snapshot, the log entries after it, and final entries that release every running task.
// Task data is copied unchanged, so this needs neither Redis nor the encryption keys.
import { CommandBatch } from "../../gen/mesh/v1/command.js";
import type { SnapshotEntries } from "../../gen/mesh/v1/snapshot.js";
import { AttemptOutcome, TaskStatus } from "../../gen/mesh/v1/task.js";
import { decodeRunState } from "../../queue/redis/records/run-state.js";
import { QueueMachine } from "../../queue/state/queue-machine.js";
import {
  encodeFrame,
  entriesOf,
  readFrames,
  RECOVERED_FORMAT,
  type SnapshotContent as Frame,
  STATE_LAYOUT,
} from "../../queue/state/snapshot-format.js";
import {
  type Entry,
  type BootstrapSnapshot,
  type LogIndex,
  logIndex,
  type RaftStorage,
  summarizeStorage,
  SnapshotContent,
} from "../../raft/index.js";
import { committedEntry, MAX_INDEX } from "../../queue/state/committed-entry.js";
import { RecoveryRefused } from "./errors.js";

const ENTRY_FRAME_BYTES = 1024 * 1024;
const RELEASES_PER_ENTRY = 1_000;
/** Stored with each interrupted attempt. */
const RECOVERY_CAUSE = "the mesh was recovered";

/** What remains of the lost mesh. Its content is read twice. */
export interface SurvivingState {
  /** The last entry. Its time is needed only if the snapshot and the entries do not give it. */
  readonly last: { readonly index: number; readonly term: number; readonly atMs?: number };
  readonly snapshot: { readonly index: LogIndex; read(): AsyncIterable<Uint8Array> } | undefined;
  /** The entries after the snapshot, in pages. */
  readonly entries: () => Iterable<readonly Entry[]>;
}

/** Includes the entries that the node does not know to be committed. */
export function survivingStateOf(storage: RaftStorage): SurvivingState {
  const { snapshotIndex, lastIndex, lastTerm } = summarizeStorage(storage);
  const meta = storage.snapshot();
  return {
    last: { index: lastIndex, term: lastTerm },
    snapshot: meta && {
      index: meta.index,
      read: () => new SnapshotContent(storage, meta, new AbortController().signal),
    },
    *entries() {
      for (let next = snapshotIndex + 1; next <= lastIndex;) {
        const page = storage.entries(logIndex(next), logIndex(lastIndex + 1), ENTRY_FRAME_BYTES);
        yield page;
        next += page.length;
      }
    },
  };
}

/** The time of the last command in the log or its snapshot, in ISO format. Undefined if there is none. */
export async function lastEntryTime(storage: RaftStorage): Promise<string | undefined> {
  const format = (atMs: number) => (atMs > 0 ? new Date(atMs).toISOString() : undefined);
  for (let index: number = storage.lastIndex(); index >= storage.firstIndex(); index -= 1) {
    const [entry] = storage.entries(logIndex(index), logIndex(index + 1), ENTRY_FRAME_BYTES);
    const batch = entry && committedEntry(entry).batch;
    if (batch !== undefined) return format(batch.atMs);
  }
  for await (const frame of framesOf(survivingStateOf(storage))) {
    if (frame.$case === "header") return format(frame.value.lastAtMs);
  }
  return undefined;
}

/**
 * @param adjust changes the replicated tables, given the index at which the log continues
 * @throws RecoveryRefused, SnapshotUnreadable, VersionTooNew, LogCorrupt
 */
export async function recoveredState(
  source: SurvivingState,
  evidence: JumpEvidence,
  adjust?: (machine: QueueMachine, index: number) => void,
): Promise<BootstrapSnapshot> {
  const machine = await replayTables(source);
  // A log without commands has no time.
  const atMs = source.last.atMs ?? (machine.lastAtMs || evidence.nowMs);
  const index = recoveredIndex({ index: source.last.index, atMs }, evidence);
  adjust?.(machine, index);
  return { index, term: source.last.term, content: contentOf(source, machine, index) };
}

/** The replicated tables after the last entry, with nothing assigned to any worker. */
async function replayTables({ snapshot, entries }: SurvivingState): Promise<QueueMachine> {
  const machine = new QueueMachine();
  if (snapshot !== undefined) await machine.restore(snapshot, snapshot.read());
  for (const page of entries()) machine.apply(page);
  machine.table.restore([]);
  machine.aborted.restore([]);
  return machine;
}

async function* contentOf(
  source: SurvivingState,
  machine: QueueMachine,
  index: number,
): AsyncGenerator<Uint8Array, void, void> {
  const { lastAtMs, frames: tables } = machine.tableImage();
  const running = new RunningFences();
  for await (const frame of framesOf(source)) {
    running.observe(frame);
    if (frame.$case === "header") {
      const value = { ...frame.value, format: RECOVERED_FORMAT, tableIndex: index, lastAtMs };
      yield encodeFrame({ $case: "header", value: { ...value, recoveredIndex: index } });
      yield* tables;
    } else if (frame.$case !== "table") {
      yield encodeFrame(frame);
    }
  }
  yield encodeFrame({ $case: "entries", value: running.releases(index, lastAtMs) });
}

/** The surviving snapshot, or an empty one, followed by the surviving entries. */
export async function* framesOf({
  snapshot,
  entries,
}: SurvivingState): AsyncGenerator<Frame, void, void> {
  if (snapshot === undefined) {
    const layout = { format: RECOVERED_FORMAT, stateLayout: STATE_LAYOUT };
    yield { $case: "header", value: { ...layout, redisIndex: 0, tableIndex: 0, lastAtMs: 0 } };
    yield { $case: "end", value: { tasks: 0, keys: 0 } };
  } else {
    yield* readFrames(snapshot.read());
  }
  for (const page of entries()) {
    const batches = page.map(({ kind, data }) => Buffer.from(kind === "command" ? data : []));
    yield { $case: "entries", value: { firstIndex: page[0]?.index ?? 0, batches } };
  }
}

/**
 * The attempts that Redis may show as running once it has loaded the frames. The assignment table cannot be
 * used for this: Redis has no copy of it, and a snapshot's table can be ahead of the surviving log. Cancelled
 * attempts stay listed, because releasing them changes nothing.
 */
class RunningFences {
  readonly #byTask = new Map<string, number>();

  observe({ $case, value }: Frame): void {
    if ($case === "tasks") {
      for (const { id, state } of value.tasks) {
        const { status, fence } = decodeRunState(state);
        if (status === TaskStatus.RUNNING) this.#byTask.set(id, fence);
      }
    } else if ($case === "entries") {
      for (const { index, batch } of entriesOf(value, 0)) this.#apply(index, batch?.commands ?? []);
    }
  }

  /** At least one entry, ending at `lastIndex`. A hand-back counts neither as an attempt nor as a loss. */
  releases(lastIndex: number, atMs: number): SnapshotEntries {
    const handBack = { reason: AttemptOutcome.HANDED_BACK, cause: RECOVERY_CAUSE, runAtMs: 0 };
    const remaining = Array.from(this.#byTask, ([taskId, fence]) => ({
      taskId,
      fence,
      ...handBack,
    }));
    const batches: Buffer[] = [];
    do {
      const value = { releases: remaining.splice(0, RELEASES_PER_ENTRY) };
      const batch = CommandBatch.encode({
        atMs,
        commands: [{ kind: { $case: "release", value } }],
      });
      batches.push(Buffer.from(batch.finish()));
    } while (remaining.length > 0);
    return { firstIndex: lastIndex - batches.length + 1, batches };
  }

  #apply(index: number, commands: CommandBatch["commands"]): void {
    for (const { kind } of commands) {
      if (kind?.$case === "assign") {
        for (const { taskId } of kind.value.assignments) this.#byTask.set(taskId, index);
      } else if (kind?.$case === "finish" || kind?.$case === "release") {
        const endings = kind.$case === "finish" ? kind.value.outcomes : kind.value.releases;
        for (const { taskId, fence } of endings) {
          if (this.#byTask.get(taskId) === fence) this.#byTask.delete(taskId);
        }
      }
    }
  }
}

// Chooses the index at which a recovered log continues. A fence is a log index, so it must be higher than
// any index that the lost mesh can have reached.

/** An upper limit on the rate at which a mesh writes entries. Under load, commands share an entry. */
const PEAK_ENTRIES_PER_MS = 10;
/** After this time the jump grows more slowly, so that a very old backup still fits in the index range. */
const PEAK_DURATION_MS = 30 * 86_400_000;
const AVERAGE_ENTRIES_PER_MS = 1;
/** Covers a clock that is almost three hours behind. */
const MIN_JUMP = 100_000_000;
/** Leaves a quarter of the range to the recovered mesh. */
const MAX_RECOVERED_INDEX = Math.floor(MAX_INDEX * 0.75);

export interface JumpEvidence {
  readonly nowMs: number;
  /** The highest index that Redis or the operator knows of; 0 for none. */
  readonly knownIndex: number;
}

/**
 * Returns the index at which the recovered log continues. For one source it grows faster than a log does. A
 * second restore of a backup therefore starts above the fences of the first, even if nothing remains of that
 * mesh. To preserve this, `knownIndex` counts only if it disproves the estimate.
 *
 * @param last the last entry that survives
 * @throws RecoveryRefused if the index would be too high
 */
export function recoveredIndex(
  last: { readonly index: number; readonly atMs: number },
  { nowMs, knownIndex }: JumpEvidence,
): number {
  const elapsedMs = Math.max(0, Math.ceil(nowMs - last.atMs));
  const peakMs = Math.min(elapsedMs, PEAK_DURATION_MS);
  const maxWritten = peakMs * PEAK_ENTRIES_PER_MS + (elapsedMs - peakMs) * AVERAGE_ENTRIES_PER_MS;
  const estimate = last.index + maxWritten + MIN_JUMP;
  const index = knownIndex < estimate ? estimate : knownIndex + MIN_JUMP;
  if (index <= MAX_RECOVERED_INDEX) return index;
  throw new RecoveryRefused(
    `to keep fences increasing, the log would continue at entry ${index}, above the limit of ` +
      `${MAX_RECOVERED_INDEX}: check --above-fence and this machine's clock (the last entry, ` +
      `${last.index}, is from ${new Date(last.atMs).toISOString()})`,
  );
}
