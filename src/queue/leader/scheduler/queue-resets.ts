// Resets a queue's settings in the entry of a transaction. See `Transaction.resets`.
import { createHash } from "node:crypto";
import type { TransactCommand } from "../../../gen/mesh/v1/command.js";
import { MAX_OPERATION_LIFETIME_MS } from "../../state/operation-table.js";
import { NO_LIMITS } from "../../state/queue-table.js";
import { NO_COMMANDS, type Outgoing } from "./outgoing-commands.js";

export interface QueueReset {
  readonly name: string;
  readonly only: string;
  readonly operationId: string;
}

/** Only Redis recognizes a resent call, so the reset is an operation whose ID follows from the call. */
export function queueResetOf(call: TransactCommand, position: number, only: string): QueueReset {
  const name = call.transactions[position]?.queue ?? "";
  const hash = createHash("sha256").update(`${call.session} ${call.sequence} ${position} ${name}`);
  return { name, only, operationId: hash.digest("base64url") };
}

export function commandsOfResets(resets: readonly QueueReset[], atMs: number): Outgoing {
  const operations = resets.map(({ name, only, operationId: id }) => {
    const value = { name, only, paused: false, limits: NO_LIMITS, configured: undefined };
    const operation = { id, expiresAtMs: atMs + MAX_OPERATION_LIFETIME_MS, fingerprint: "" };
    return {
      operation,
      command: { kind: { $case: "configureQueue", value } as const },
      note: Buffer.alloc(0),
    };
  });
  const value = { rules: [], limit: 0, forgotten: { names: resets.map(({ name }) => name) } };
  return { ...NO_COMMANDS, operations, others: [{ kind: { $case: "expire", value } }] };
}
