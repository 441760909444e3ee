// The syntax of names and IDs.
import { isPlain } from "./text-rule.js";

// The syntax of queue names, shared by nodes and gateways.

export const NAME = /^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$/;

/** Follows a field name in an error message. */
export const NAME_RULE =
  "must be 1 to 63 letters, digits, '.', '_' or '-', starting with a letter or digit";

export function isName(text: string): boolean {
  return NAME.test(text);
}

/** The queue for tasks that do not specify one. */
export const DEFAULT_QUEUE = "default";

/** The types of the example handlers that nodes run unless `worker.builtinTypes` is false. */
export const BUILTIN_TYPE_NAMES: readonly string[] = ["process", "sleep", "fail", "cpu"];

// The syntax of operation IDs, which identify mutating calls.

const MAX_OPERATION_ID_LENGTH = 64;

/** Follows a field name in an error message. */
export const OPERATION_ID_RULE = `must have 1 to ${MAX_OPERATION_ID_LENGTH} plain characters`;

export function isOperationId(text: string): boolean {
  return text !== "" && text.length <= MAX_OPERATION_ID_LENGTH && isPlain(text);
}

// The syntax of task IDs, shared by nodes and gateways. The ULID package validates character by character,
// which took 5% of the leader's time per submission.

const ULID = /^[0-9A-HJKMNP-TV-Z]{26}$/i;

export function isUlid(text: string): boolean {
  return ULID.test(text);
}

// The syntax of external worker IDs. Each worker process has its own ID, so the length limit caps what the mesh
// stores for them, including in the log's tables.

/** Never occurs in a node ID. */
const SEPARATOR = "~";
const SESSION = /^[a-z0-9]{8,32}$/;

export const WORKER_NAME_RULE = NAME_RULE;
/** Follows a field name in an error message. */
export const SESSION_RULE =
  "must be 8 to 32 characters from a-z and 0-9, chosen at random by each process";

/** The ID of a node or an external worker. */
export const WORKER_ID = /^[A-Za-z0-9][A-Za-z0-9._-]{0,62}(~[a-z0-9]{8,32})?$/;
export const WORKER_ID_RULE = `${NAME_RULE}, or the id of an external worker`;

export const isWorkerName = isName;

export function isWorkerSession(text: string): boolean {
  return SESSION.test(text);
}

/** The worker's ID in tasks and in `GET /workers`. */
export function externalWorkerId(name: string, session: string): string {
  return `${name}${SEPARATOR}${session}`;
}

export function isExternalWorker(id: string): boolean {
  return id.includes(SEPARATOR);
}

/** Crockford's base 32. */
export const ULID_DIGITS = "0123456789ABCDEFGHJKMNPQRSTVWXYZ";
const NUMBER_LENGTH = 10;

/** The ID of a numbered task; see `TaskRef.numbered`. */
export function numberedTaskId(prefix: string, number: number): string {
  const digits = number.toString(32).padStart(NUMBER_LENGTH, "0");
  return (
    prefix + digits.replace(/[a-v]/g, (digit) => ULID_DIGITS[Number.parseInt(digit, 32)] ?? "")
  );
}
