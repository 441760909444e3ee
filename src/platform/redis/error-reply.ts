// Distinguishes server error replies from connection errors.

/** True for an error reply from the server, false for a connection error. */
export function isErrorReply(error: unknown): error is Error {
  return error instanceof Error && error.name === "ReplyError";
}

/** The text of an error reply. Undefined for any other error. */
export function errorReplyOf(error: unknown): string | undefined {
  return isErrorReply(error) ? error.message : undefined;
}

/** Describes a failed SELECT. Undefined for any other error. */
export function selectFailureOf(error: unknown): string | undefined {
  if (!isErrorReply(error) || !("command" in error)) return undefined;
  const { name, args } = error.command as { readonly name?: string; readonly args?: unknown[] };
  if (name?.toLowerCase() !== "select") return undefined;
  return `database ${String(args?.[0])} cannot be selected: ${error.message}`;
}

/** ioredis attaches the failed command to an error, and a logger would print the password in it. */
export function hideLogin(error: Error): void {
  const { command } = error as { command?: { readonly name?: string; args?: unknown[] } };
  if (command !== undefined && /^(auth|hello)$/i.test(command.name ?? "")) command.args = [];
}

/** Matches the error of a command called by a script: "ERR user_script:7: OOM command not allowed …". */
const IN_SCRIPT = /^ERR .*?\buser_script:\d+: -?([A-Z]+) /;

/** How Redis 7.0 and 7.2 report a denied command in a script. Other versions reply NOPERM. */
const DENIED_IN_SCRIPT = /ACL failure in script|The user executing the script can't/;

/**
 * The code of an error reply, which is its first word. For a script error, the code of the command that failed.
 */
export function errorCode(error: Error): string {
  if (DENIED_IN_SCRIPT.test(error.message)) return "NOPERM";
  const inScript = IN_SCRIPT.exec(error.message)?.[1];
  if (inScript !== undefined) return inScript;
  const code = error.message.split(" ", 1)[0] ?? "";
  return code.startsWith("-") ? code.slice(1) : code;
}
