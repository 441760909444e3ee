// Logs client operations and returns their outcomes. An operation takes effect at most once, however often it
// is sent, and never after it expires (dissertation §6.3).
import { randomUUID } from "node:crypto";
import type { Command } from "../../../gen/mesh/v1/command.js";
import type { Operation } from "../../../gen/mesh/v1/operation.js";
import { Problem } from "../../../gen/mesh/v1/task_service.js";
import { isOperationId, OPERATION_ID_RULE } from "../../../contract/input/identifiers.js";
import {
  expiredError,
  QueueError,
  type QueueErrorCode,
  requireThat,
} from "../../../contract/errors.js";
import {
  type KnownOperation,
  MAX_OPERATION_LIFETIME_MS,
  type OperationTable,
} from "../../state/operation-table.js";
import type { Admission } from "./admission.js";
import type { Reserve } from "./reserve.js";
import type { Writer } from "../../../gen/mesh/v1/writer.js";
import type { EntryProposer } from "../scheduler/entry-proposer.js";

const SUB_OPERATION_LIFETIME_MS = 60_000;
const MAX_FINGERPRINT_LENGTH = 64;

export interface OperationsParts {
  readonly table: Pick<OperationTable, "get">;
  readonly proposer: Pick<EntryProposer, "operate">;
  readonly admission: Pick<Admission, "admitOperation">;
  /** Default: Redis is never full. */
  readonly reserve?: Pick<Reserve, "admit">;
  /** Milliseconds since the epoch, never earlier than the log's last entry. */
  readonly now: () => number;
}

/** The outcome of an operation, from this try or an earlier one. */
export interface OperationResult {
  readonly known: KnownOperation;
  /** Whether this try was the one that took effect. */
  readonly isFirst: boolean;
}

export class Operations {
  readonly #parts: OperationsParts;

  constructor(parts: OperationsParts) {
    this.#parts = parts;
  }

  /**
   * Resolves once the operation is committed and applied locally.
   *
   * @param note extra data to store for the response
   * @throws QueueError "expired", "key_reused", "overloaded", "invalid_field", or an earlier try's error
   */
  async run(
    operation: Operation | undefined,
    kind: NonNullable<Command["kind"]>,
    note: Uint8Array = Buffer.alloc(0),
    writer?: Writer,
  ): Promise<OperationResult> {
    return this.#propose(operation, { kind }, note, writer);
  }

  /**
   * Logs a rejection that depends on the current state, so that a duplicate of the call cannot succeed later.
   * If an earlier try succeeded, returns its outcome.
   * @throws the error, or an earlier try's error
   */
  async reject(operation: Operation | undefined, error: QueueError): Promise<OperationResult> {
    const { code, message, field = "" } = error;
    const problem = { code, message, field, httpStatus: 0, retryAfterMs: 0, logTimeMs: 0 };
    const note = Problem.encode(problem).finish();
    return this.#propose(operation, undefined, note);
  }

  /** The log time. No committed entry has a later one. */
  nowMs(): number {
    return this.#parts.now();
  }

  /**
   * Whether no earlier try has taken effect.
   * @throws QueueError "invalid_field", "expired"
   */
  isNew(operation: Operation | undefined): boolean {
    const nowMs = this.#parts.now();
    const { id, expiresAtMs } = validate(operation, nowMs);
    if ((this.#parts.table.get(id)?.untilMs ?? 0) > nowMs) return false;
    if (expiresAtMs <= nowMs) throw expiredError(expiresAtMs, nowMs);
    return true;
  }

  /** Runs one command of a multi-command call as a separate operation. */
  runSubOperation(kind: NonNullable<Command["kind"]>): Promise<OperationResult> {
    const expiresAtMs = this.#parts.now() + SUB_OPERATION_LIFETIME_MS;
    return this.run({ id: randomUUID(), expiresAtMs, fingerprint: "" }, kind);
  }

  async #propose(
    operation: Operation | undefined,
    command: Command | undefined,
    note: Uint8Array,
    writer?: Writer,
  ): Promise<OperationResult> {
    const { table, proposer, admission, reserve, now } = this.#parts;
    const validated = validate(operation, now());
    const kind = command?.kind;
    const data = kind?.$case === "edit" ? kind.value.data : undefined;
    admission.admitOperation();
    if (data !== undefined && table.get(validated.id) === undefined)
      reserve?.admit({ writer, tasks: 0, bytes: () => Buffer.byteLength(data) });
    const bytes = Buffer.from(note);
    const index = await proposer.operate({ operation: validated, command, note: bytes });
    const known = table.get(validated.id);
    if (known === undefined) throw expiredError(validated.expiresAtMs, now());
    if (known.fingerprint !== validated.fingerprint) {
      const message =
        "this Idempotency-Key or operation.id was already used for a different request: use another one";
      throw new QueueError("key_reused", message);
    }
    if (known.refused) throw rejectionOf(known);
    return { known, isFirst: known.index === index };
  }
}

/** @throws QueueError "invalid_field", "expired" */
function validate(operation: Operation | undefined, nowMs: number): Operation {
  if (operation === undefined)
    throw new QueueError("invalid_field", "operation is missing", { field: "operation" });
  const { id, expiresAtMs, fingerprint } = operation;
  requireThat(isOperationId(id), "operation.id", OPERATION_ID_RULE);
  const isValidLength = fingerprint.length <= MAX_FINGERPRINT_LENGTH;
  const lengthRule = `must have at most ${MAX_FINGERPRINT_LENGTH} characters`;
  requireThat(isValidLength, "operation.fingerprint", lengthRule);
  const hasExpiry = expiresAtMs > 0;
  requireThat(
    hasExpiry,
    "operation.expiresAtMs",
    "is missing: set the time at which the operation expires",
  );
  if (expiresAtMs > nowMs + MAX_OPERATION_LIFETIME_MS) {
    const minutes = MAX_OPERATION_LIFETIME_MS / 60_000;
    throw new QueueError(
      "invalid_field",
      `operation.expiresAtMs is more than ${minutes} minutes ahead of log time: correct the sender's clock`,
      { field: "operation.expiresAtMs", logTimeMs: nowMs },
    );
  }
  return { id, expiresAtMs, fingerprint };
}

function rejectionOf({ note }: KnownOperation): QueueError {
  const { code, message, field } = Problem.decode(note);
  // The cast is safe because a leader of this mesh wrote the code.
  return new QueueError(code as QueueErrorCode, message, field === "" ? {} : { field });
}
