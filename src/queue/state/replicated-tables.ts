// Lists the in-memory tables that snapshots contain. Add every new table here, or it is lost when a node
// restores from a snapshot.
import {
  AbortedRecord,
  DrainedNode,
  KeyRatesRecord,
  NodeStatistics,
  OperationRecord,
  RunningRecord,
  VersionRecord,
} from "../../gen/mesh/v1/snapshot.js";
import { WorkerRecord } from "../../gen/mesh/v1/attention.js";
import { DeclaredType } from "../../gen/mesh/v1/command.js";
import { LimitRecord } from "../../gen/mesh/v1/limit.js";
import { QueueRecord } from "../../gen/mesh/v1/queue.js";
import { ScheduleRuns, ScheduleState } from "../../gen/mesh/v1/schedule.js";
import { TokenChanges } from "../../gen/mesh/v1/token.js";
import type { AbortedAttempt, AbortedAttempts } from "./aborted-attempts.js";
import type { AssignmentTable } from "./assignment-table.js";
import type { RunningTask } from "../../contract/worker-protocol.js";
import type { OperationTable } from "./operation-table.js";
import type { QueueTable } from "./queue-table.js";
import type { DrainTable } from "./drain-table.js";
import { type MeshVersion, requireSupported } from "./mesh-version.js";
import type { ScheduleRunTable } from "./schedule-runs.js";
import type { ScheduleTable } from "./schedule-table.js";
import type { TokenTable } from "./token-table.js";
import type { TypeTable } from "./type-table.js";
import type { WorkerStatistics } from "./worker-stats.js";
import type { WorkerTable } from "./worker-table.js";

/** A table that changes only by applying the log, and encodes its own records. */
export interface ReplicatedTable {
  /** Stored in snapshots, so it must never change. */
  readonly name: string;
  /** Whether it holds settings, which cannot be derived from tasks. They are also copied to Redis. */
  readonly isSetting: boolean;
  /** The current contents. */
  readonly records: () => readonly Uint8Array[];
  /**
   * Decodes the records without changing the table, and returns a function that replaces its contents. There
   * are no records if the snapshot predates the table.
   * @throws VersionTooNew, or the decoder's error for an unreadable record
   */
  readonly read: (records: readonly Uint8Array[]) => () => void;
}

function tableReader<T>(
  codec: { decode(record: Uint8Array): T },
  restore: (decoded: readonly T[]) => void,
): ReplicatedTable["read"] {
  return (records) => {
    const decoded = records.map((one) => codec.decode(one));
    return () => restore(decoded);
  };
}

/** For a table whose records are protobuf messages already. */
function storedAs<T>(
  codec: { encode(record: T): { finish(): Uint8Array }; decode(record: Uint8Array): T },
  table: NoInfer<{ toSnapshot(): readonly T[]; restore(records: readonly T[]): void }>,
): Pick<ReplicatedTable, "records" | "read"> {
  return {
    records: () => table.toSnapshot().map((one) => codec.encode(one).finish()),
    read: tableReader(codec, (decoded) => table.restore(decoded)),
  };
}

interface Tables {
  readonly table: AssignmentTable;
  readonly schedules: ScheduleTable;
  readonly scheduleRuns: ScheduleRunTable;
  readonly workers: WorkerTable;
  readonly drains: DrainTable;
  readonly queues: QueueTable;
  readonly types: TypeTable;
  readonly tokens: TokenTable;
  readonly operations: OperationTable;
  readonly statistics: WorkerStatistics;
  readonly version: MeshVersion;
  readonly aborted: AbortedAttempts;
}

/** Every table, with its snapshot encoding. */
export function replicatedTables(tables: Tables): readonly ReplicatedTable[] {
  const { table, schedules, drains, queues, types, operations, statistics, version } = tables;
  return [
    {
      // First, so that a node that is too old reports the version instead of a decoding error.
      name: "version",
      isSetting: true,
      ...storedAs({ ...VersionRecord, decode: decodeVersion }, version),
    },
    {
      name: "assignments",
      isSetting: false,
      records: () => table.toSnapshot().map((one) => RunningRecord.encode(one).finish()),
      read: tableReader({ decode: decodeRunningTask }, (decoded) => table.restore(decoded)),
    },
    { name: "schedules", isSetting: true, ...storedAs(ScheduleState, schedules) },
    { name: "drains", isSetting: true, ...storedAs(DrainedNode, drains) },
    { name: "queues", isSetting: true, ...storedAs(QueueRecord, queues) },
    { name: "types", isSetting: true, ...storedAs(DeclaredType, types) },
    { name: "tokens", isSetting: true, ...storedAs(TokenChanges, tables.tokens) },
    { name: "limits", isSetting: true, ...storedAs(LimitRecord, queues.limits) },
    { name: "key-rates", isSetting: false, ...storedAs(KeyRatesRecord, queues.keyRates) },
    {
      name: "aborted",
      isSetting: false,
      records: () => tables.aborted.toSnapshot().map((one) => AbortedRecord.encode(one).finish()),
      read: tableReader({ decode: decodeAborted }, (decoded) => tables.aborted.restore(decoded)),
    },
    { name: "workers", isSetting: false, ...storedAs(WorkerRecord, tables.workers) },
    { name: "schedule-runs", isSetting: false, ...storedAs(ScheduleRuns, tables.scheduleRuns) },
    { name: "operations", isSetting: false, ...storedAs(OperationRecord, operations) },
    { name: "statistics", isSetting: false, ...storedAs(NodeStatistics, statistics) },
  ];
}

function decodeVersion(bytes: Uint8Array): VersionRecord {
  const record = VersionRecord.decode(bytes);
  requireSupported(record.active, "the snapshot");
  return record;
}

function decodeRunningTask(record: Uint8Array): RunningTask {
  const { assignment, ...rest } = RunningRecord.decode(record);
  if (assignment === undefined) throw new Error("a running task has no assignment");
  return { ...rest, assignment };
}

function decodeAborted(record: Uint8Array): AbortedAttempt {
  const { running, index, atMs } = AbortedRecord.decode(record);
  if (running?.assignment === undefined) throw new Error("an aborted attempt has no assignment");
  return { running: { ...running, assignment: running.assignment }, index, atMs };
}
