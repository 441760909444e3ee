// What ends a node, or keeps it from starting, told in one line.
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

/** What its user can mend: thrown by startNode, and by the process of a node that cannot go on. */
export class NodeFailure extends Error {
  override readonly name = "NodeFailure";
  readonly exitLine: string;

  constructor(exitLine: string, options?: { readonly cause: unknown }) {
    super(exitLine, options);
    this.exitLine = exitLine;
  }
}

/** An expected error as the line that tells it; any other as it is. */
export function asNodeFailure(error: unknown): unknown {
  const expected =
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
  return expected ? new NodeFailure(error.message, { cause: error }) : error;
}

/** Nothing may be answered from here on: the process ends, and its supervisor decides. */
export function endProcess(error: unknown): void {
  setImmediate(() => {
    throw asNodeFailure(error);
  });
}
