// What the leader still takes: past these bounds a call is refused, so that nothing grows without end.
import { QueueError } from "../../contract/errors.js";
import type { CountedLog } from "./counted-log.js";
import type { EntryProposer } from "./entry-proposer.js";
import type { SpeculativeState } from "./speculative-state.js";
import type { MemoryMonitor } from "./memory-monitor.js";
import {
  MAX_OPERATION_BYTES,
  MAX_OPERATIONS,
  type OperationTable,
} from "../state/operation-table.js";

/** Operations of clients that wait for the log or for Redis; past it one is refused. */
const MAX_OPERATIONS_UNDER_WAY = 20_000;
const RETRY_AFTER_MS = 1_000;

export interface AdmissionParts {
  readonly log: Pick<CountedLog, "unappliedBytes">;
  readonly memory: Pick<MemoryMonitor, "fullReason">;
  readonly proposer: Pick<EntryProposer, "waitingOperations">;
  readonly speculativeState: Pick<SpeculativeState, "operationsUnderWay">;
  /** The calls that are remembered until their expiry. */
  readonly operations: Pick<OperationTable, "size" | "sizeBytes">;
  /** Committed work that may wait for Redis. */
  readonly maxUnappliedBytes: number;
}

export class Admission {
  readonly #parts: AdmissionParts;

  constructor(parts: AdmissionParts) {
    this.#parts = parts;
  }

  /** @throws QueueError "overloaded" */
  admitSubmission(): void {
    const { fullReason } = this.#parts.memory;
    if (fullReason !== undefined) throw overloaded(fullReason);
    this.#rejectUnapplied();
  }

  /** Like results, steps are accepted while Redis is full, so that tasks can finish. @throws QueueError "overloaded" */
  admitSteps(): void {
    this.#rejectUnapplied();
  }

  /** An operation of a client. @throws QueueError "overloaded" */
  admitOperation(): void {
    const { proposer, speculativeState, operations } = this.#parts;
    const underWay = proposer.waitingOperations + speculativeState.operationsUnderWay;
    if (underWay >= MAX_OPERATIONS_UNDER_WAY) {
      throw overloaded(`${underWay} client changes are in flight`);
    }
    // None is forgotten before its expiry: it might be sent again.
    if (operations.size + underWay >= MAX_OPERATIONS) {
      throw overloaded(
        `the idempotency table is full: ${operations.size} changes have not expired yet`,
      );
    }
    if (operations.sizeBytes >= MAX_OPERATION_BYTES) {
      throw overloaded(
        `the idempotency table is full: ${operations.sizeBytes} bytes of changes have not expired yet`,
      );
    }
    this.#rejectUnapplied();
  }

  #rejectUnapplied(): void {
    const { log, maxUnappliedBytes } = this.#parts;
    if (log.unappliedBytes < maxUnappliedBytes) return;
    throw overloaded(`${log.unappliedBytes} bytes of committed work are waiting for Redis`);
  }
}

function overloaded(reason: string): QueueError {
  return new QueueError("overloaded", reason, { retryAfterMs: RETRY_AFTER_MS });
}
