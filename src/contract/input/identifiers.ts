// The syntax of names and IDs.
import { isPlain } from "./text-rule.js";

// What the names of queues look like, for the node and the gateway alike.

export const NAME = /^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$/;

/** The rule in words, to stand behind the name of a field. */
export const NAME_RULE =
  "must be 1 to 63 letters, digits, '.', '_' or '-', starting with a letter or digit";

export function isName(text: string): boolean {
  return NAME.test(text);
}

/** The queue of tasks that name none. */
export const DEFAULT_QUEUE = "default";

/** The types of the example handlers that nodes run unless `worker.builtinTypes` is false. */
export const BUILTIN_TYPE_NAMES: readonly string[] = ["process", "sleep", "fail", "cpu"];

// What the id of a call that changes something looks like, wherever it is read.

const MAX_OPERATION_ID_LENGTH = 64;

/** The rule in words, to stand behind the name of a field. */
export const OPERATION_ID_RULE = `must have 1 to ${MAX_OPERATION_ID_LENGTH} plain characters`;

export function isOperationId(text: string): boolean {
  return text !== "" && text.length <= MAX_OPERATION_ID_LENGTH && isPlain(text);
}

// What the ids of tasks look like, for the node and the gateway alike. The package that makes them checks one
// letter by letter, which was a twentieth of what a submission costs the leader.

const ULID = /^[0-9A-HJKMNP-TV-Z]{26}$/i;

export function isUlid(text: string): boolean {
  return ULID.test(text);
}

// How workers outside of the mesh's nodes are called: what the mesh keeps of them is bounded by that, in
// the log's tables too, as each process of theirs has an id of its own.

/** No node's id has it. */
const SEPARATOR = "~";
const SESSION = /^[a-z0-9]{8,32}$/;

export const WORKER_NAME_RULE = NAME_RULE;
/** To stand behind the name of a field. */
export const SESSION_RULE =
  "must be 8 to 32 characters from a-z and 0-9, chosen at random by each process";

/** Id of a node or of an external worker. */
export const WORKER_ID = /^[A-Za-z0-9][A-Za-z0-9._-]{0,62}(~[a-z0-9]{8,32})?$/;
export const WORKER_ID_RULE = `${NAME_RULE}, or the id of an external worker`;

export const isWorkerName = isName;

export function isWorkerSession(text: string): boolean {
  return SESSION.test(text);
}

/** The id by which tasks and `GET /workers` name the worker. */
export function externalWorkerId(name: string, session: string): string {
  return `${name}${SEPARATOR}${session}`;
}

export function isExternalWorker(id: string): boolean {
  return id.includes(SEPARATOR);
}
