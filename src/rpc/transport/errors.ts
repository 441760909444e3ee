// Errors of the gRPC transport, as opposed to queue errors (src/contract/errors.ts).
import { joinHostPort } from "../../contract/input/host-port.js";

/** Thrown at startup if another process is listening on the address. */
export class PortTaken extends Error {
  override readonly name = "PortTaken";

  constructor(
    readonly host: string,
    readonly port: number,
    cause: unknown,
  ) {
    super(`${joinHostPort(host, port)} is in use by another process`, { cause });
  }
}

/** Thrown at startup if the address cannot be bound for any other reason. */
export class BindFailed extends Error {
  override readonly name = "BindFailed";

  constructor(
    readonly host: string,
    readonly port: number,
    cause: unknown,
  ) {
    const reason = cause instanceof Error ? cause.message : String(cause);
    super(`cannot listen on ${joinHostPort(host, port)}: ${reason}`, { cause });
  }
}

/** Thrown for a Raft message that no node of this version sends. The reason is returned to the sender. */
export class MalformedRaftMessage extends Error {
  override readonly name = "MalformedRaftMessage";
}
