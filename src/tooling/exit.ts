// Maps errors to one-line messages and exit codes.
import { hideSecrets } from "../contract/input/secret-text.js";
import { PortTaken } from "../rpc/transport/errors.js";
import { describePortOwner } from "./processes.js";

/** Exit codes of the CLI. */
export const exitCode = { ok: 0, failed: 1, usage: 2 } as const;

/** An expected command failure. It is printed as one line, without a stack trace. */
export class ExitError extends Error {
  override readonly name = "ExitError";

  constructor(
    readonly exitLine: string,
    readonly code: number = exitCode.failed,
  ) {
    super(exitLine);
  }
}

// Errors from lower layers whose message tells the user how to fix the problem.
const EXPECTED_ERROR_NAMES = [
  "PortTaken",
  "BindFailed",
  "MeshMismatch",
  "UserModuleError",
  "RedisUnavailable",
  "RedisRefused",
  "DataFolderLocked",
  "LogCorrupt",
  "StateLost",
  "StorageFailure",
];

/**
 * Returns the message for an expected error, or undefined for any other. An expected error has `exitLine` or a
 * known name, so the layer that throws it need not depend on the CLI.
 */
export function exitLineOf(error: unknown): string | undefined {
  if (!(error instanceof Error)) return undefined;
  if ("exitLine" in error && typeof error.exitLine === "string") return error.exitLine;
  if (!EXPECTED_ERROR_NAMES.includes(error.name)) return undefined;
  const portOwner = error instanceof PortTaken ? describePortOwner(error.port) : undefined;
  return portOwner === undefined ? error.message : `${error.message}: ${portOwner}`;
}

/** Returns a one-line message for any error. An unexpected error uses the first line of its message. */
export function reasonLineOf(error: unknown): string {
  const message = messageOf(error);
  return exitLineOf(error) ?? `unexpected error: ${message.split("\n")[0] ?? message}`;
}

/** Formats any error for printing, without a secret that it may quote from an argument. `verbose` adds the stack trace. */
export function describeError(error: unknown, verbose: boolean): string {
  const line = hideSecrets(reasonLineOf(error));
  const stack = verbose && error instanceof Error ? `\n${hideSecrets(error.stack ?? "")}` : "";
  const lines = line.split("\n").map((part) => `taskmesh: ${part}`);
  return lines.join("\n") + stack;
}

export function exitCodeOf(error: unknown): number {
  return error instanceof ExitError ? error.code : exitCode.failed;
}

/** An error in the command line. */
export function usageError(line: string): ExitError {
  return new ExitError(line, exitCode.usage);
}

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}

/** The code of a system error, such as EACCES. */
export function errorCodeOf(error: unknown): string {
  return error instanceof Error && "code" in error ? String(error.code) : String(error);
}
