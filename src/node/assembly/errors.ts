// Reports errors that stop a node or prevent it from starting, in one line.
import { BindFailed, PortTaken } from "../../rpc/transport/errors.js";
import { MeshMismatch, NameTaken, NodeReplaced } from "../../platform/discovery/errors.js";
import {
  DataFolderLocked,
  DataFolderLost,
  LogCorrupt,
  LogWentBack,
  StateLost,
  StorageFailure,
} from "../../raft/index.js";
import { LogRolledBack } from "../leadership/rolled-back-log.js";
import { CertificateError } from "../../security/tls/certificate-files.js";
import { UserModuleError } from "../../worker/attempts/errors.js";

/** An error that the user can fix. Thrown by startNode, and by a running node that cannot continue. */
export class NodeFailure extends Error {
  override readonly name = "NodeFailure";
  readonly exitLine = this.message;
}

/** For a node without keys, which would store tasks unencrypted. */
export function missingKeys(): NodeFailure {
  return new NodeFailure(
    "this mesh encrypts its tasks, but this node has no keys: set encryption.keysFile to the mesh's " +
      'key file. If that is lost, create another with "taskmesh keys new"',
  );
}

/** Converts an expected error to a NodeFailure, and returns any other unchanged. */
export function asNodeFailure(error: unknown): unknown {
  const isExpected =
    error instanceof PortTaken ||
    error instanceof BindFailed ||
    error instanceof MeshMismatch ||
    error instanceof NodeReplaced ||
    error instanceof NameTaken ||
    error instanceof DataFolderLocked ||
    error instanceof DataFolderLost ||
    error instanceof LogCorrupt ||
    error instanceof LogWentBack ||
    error instanceof LogRolledBack ||
    error instanceof StateLost ||
    error instanceof StorageFailure ||
    error instanceof CertificateError ||
    error instanceof UserModuleError;
  return isExpected ? new NodeFailure(error.message, { cause: error }) : error;
}

/**
 * Exits the process, because the node must not respond any more. Its supervisor decides whether to restart it.
 */
export function exitProcess(error: unknown): void {
  setImmediate(() => {
    throw asNodeFailure(error);
  });
}
