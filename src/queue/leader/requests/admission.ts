// Admission control. The leader rejects calls beyond these limits, so that its memory use stays bounded.
// reserve.ts does the same for Redis.
import { QueueError } from "../../../contract/errors.js";
import type { MeteredLog } from "../scheduler/metered-log.js";
import type { EntryProposer } from "../scheduler/entry-proposer.js";
import type { SpeculativeState } from "../scheduler/speculative-state.js";
import {
  MAX_OPERATION_BYTES,
  MAX_OPERATIONS,
  type OperationTable,
} from "../../state/operation-table.js";

/** Maximum client operations waiting for the log or for Redis. */
const MAX_OPERATIONS_IN_FLIGHT = 20_000;
const RETRY_AFTER_MS = 1_000;

export interface AdmissionParts {
  readonly log: Pick<MeteredLog, "unappliedBytes">;
  readonly proposer: Pick<EntryProposer, "waitingOperations">;
  readonly speculativeState: Pick<SpeculativeState, "operationsInFlight">;
  /** The idempotency table, which remembers calls until they expire. */
  readonly operations: Pick<OperationTable, "size" | "sizeBytes">;
  /** Maximum size of the committed work waiting for Redis. */
  readonly maxUnappliedBytes: number;
}

export class Admission {
  readonly #parts: AdmissionParts;

  constructor(parts: AdmissionParts) {
    this.#parts = parts;
  }

  /** Admits any call that adds to the log. @throws QueueError "overloaded" */
  admitWrite(): void {
    const { log, maxUnappliedBytes } = this.#parts;
    if (log.unappliedBytes < maxUnappliedBytes) return;
    throw overloaded(`${log.unappliedBytes} bytes of committed work are waiting for Redis`);
  }

  /** Admits a client operation. @throws QueueError "overloaded" */
  admitOperation(): void {
    const { proposer, speculativeState, operations } = this.#parts;
    const inFlight = proposer.waitingOperations + speculativeState.operationsInFlight;
    if (inFlight >= MAX_OPERATIONS_IN_FLIGHT) {
      throw overloaded(`${inFlight} client changes are in flight`);
    }
    // Operations cannot be evicted before they expire, because a client might resend them.
    if (operations.size + inFlight >= MAX_OPERATIONS) {
      throw overloaded(
        `the idempotency table is full: ${operations.size} changes have not expired yet`,
      );
    }
    if (operations.sizeBytes >= MAX_OPERATION_BYTES) {
      throw overloaded(
        `the idempotency table is full: ${operations.sizeBytes} bytes of changes have not expired yet`,
      );
    }
    this.admitWrite();
  }
}

function overloaded(reason: string): QueueError {
  return new QueueError("overloaded", reason, { retryAfterMs: RETRY_AFTER_MS });
}
