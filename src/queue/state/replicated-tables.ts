// The list of what every node holds in memory of the queue's state: what is not in it is lost where a
// node begins from a snapshot. A table that is new adds itself here.
import {
  DrainedNode,
  KeyRatesRecord,
  NodeStatistics,
  OperationRecord,
  RunningRecord,
  SuspensionRecord,
  VersionRecord,
} from "../../gen/mesh/v1/snapshot.js";
import { DeclaredType } from "../../gen/mesh/v1/command.js";
import { QueueRecord } from "../../gen/mesh/v1/queue.js";
import { ScheduleState } from "../../gen/mesh/v1/schedule.js";
import type { AssignmentTable } from "./assignment-table.js";
import type { RunningTask } from "../../contract/worker-protocol.js";
import type { OperationTable } from "./operation-table.js";
import type { QueueTable } from "./queue-table.js";
import type { DrainTable } from "./drain-table.js";
import { type MeshVersion, understood } from "./mesh-version.js";
import type { ResumableSuspensions } from "./resumable-suspensions.js";
import type { ScheduleTable } from "./schedule-table.js";
import type { TypeTable } from "./type-table.js";
import type { WorkerStatistics } from "./worker-stats.js";

/** A table that changes by applying the log alone, in records of its own making. */
export interface ReplicatedTable {
  /** Stands in snapshots: never to be changed. */
  readonly name: string;
  /** What people have set, and no task tells: kept beside the tasks in Redis, too. */
  readonly isSetting: boolean;
  /** All there is, now. */
  readonly records: () => readonly Uint8Array[];
  /**
   * Reads these, none where the snapshot is older than the table, and changes nothing: that does what is
   * returned, which puts them in the place of everything.
   * @throws VersionTooNew, and whatever a record throws that cannot be read
   */
  readonly read: (records: readonly Uint8Array[]) => () => void;
}

function reading<T>(
  codec: { decode(record: Uint8Array): T },
  restore: (all: readonly T[]) => void,
): ReplicatedTable["read"] {
  return (records) => {
    const all = records.map((one) => codec.decode(one));
    return () => restore(all);
  };
}

/** Every table, as snapshots write it and read it. */
export function replicatedTables(tables: {
  readonly table: AssignmentTable;
  readonly schedules: ScheduleTable;
  readonly drains: DrainTable;
  readonly queues: QueueTable;
  readonly types: TypeTable;
  readonly operations: OperationTable;
  readonly statistics: WorkerStatistics;
  readonly version: MeshVersion;
  readonly suspensions: ResumableSuspensions;
  readonly lastAtMs: number;
}): readonly ReplicatedTable[] {
  const { table, schedules, drains, queues, types, operations, statistics, version } = tables;
  return [
    {
      // First, so that a node which is too old to read on says that, and not what it stumbled over.
      name: "version",
      isSetting: true,
      records: () =>
        version.toSnapshot().map((active) => VersionRecord.encode({ active }).finish()),
      read: reading(
        { decode: (one) => understood(VersionRecord.decode(one).active, "the snapshot") },
        (all) => version.restore(all),
      ),
    },
    {
      name: "assignments",
      isSetting: false,
      records: () => table.toSnapshot().map((one) => RunningRecord.encode(one).finish()),
      read: reading({ decode: runningTask }, (all) => table.restore(all)),
    },
    {
      name: "schedules",
      isSetting: true,
      records: () => schedules.toSnapshot().map((one) => ScheduleState.encode(one).finish()),
      read: reading(ScheduleState, (all) => schedules.restore(all)),
    },
    {
      name: "drains",
      isSetting: true,
      records: () => drains.toSnapshot().map((one) => DrainedNode.encode(one).finish()),
      read: reading(DrainedNode, (all) => drains.restore(all)),
    },
    {
      name: "queues",
      isSetting: true,
      records: () => queues.toSnapshot().map((one) => QueueRecord.encode(one).finish()),
      read: reading(QueueRecord, (all) => queues.restore(all)),
    },
    {
      // Empty before TYPES_SINCE. An empty table writes no frame, so older nodes never see its name.
      name: "types",
      isSetting: true,
      records: () => types.toSnapshot().map((one) => DeclaredType.encode(one).finish()),
      read: reading(DeclaredType, (all) => types.restore(all)),
    },
    {
      // Empty before KEYS_SINCE.
      name: "key-rates",
      isSetting: false,
      records: () => queues.keyRates.toSnapshot().map((one) => KeyRatesRecord.encode(one).finish()),
      read: reading(KeyRatesRecord, (all) => queues.keyRates.restore(all)),
    },
    {
      // Empty before SUSPENSION_SNAPSHOTS_SINCE.
      name: "suspensions",
      isSetting: false,
      records: () =>
        tables.suspensions
          .toSnapshot(tables.lastAtMs)
          .map((one) => SuspensionRecord.encode(one).finish()),
      read: reading(SuspensionRecord, (all) => tables.suspensions.restore(all)),
    },
    {
      name: "operations",
      isSetting: false,
      records: () => operations.toSnapshot().map((one) => OperationRecord.encode(one).finish()),
      read: reading(OperationRecord, (all) => operations.restore(all)),
    },
    {
      name: "statistics",
      isSetting: false,
      records: () =>
        [...statistics.all()].map(([nodeId, stats]) =>
          NodeStatistics.encode({ nodeId, ...stats }).finish(),
        ),
      read: reading(NodeStatistics, (all) =>
        statistics.restore(
          all.map(({ nodeId, completed, failed }) => [nodeId, { completed, failed }]),
        ),
      ),
    },
  ];
}

function runningTask(record: Uint8Array): RunningTask {
  const { assignment, ...rest } = RunningRecord.decode(record);
  if (assignment === undefined) throw new Error("a running task without its assignment");
  return { ...rest, assignment };
}
