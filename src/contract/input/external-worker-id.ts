// How workers outside of the mesh's nodes are called: what the mesh keeps of them is bounded by that, in
// the log's tables too, as each process of theirs has an id of its own.
import { isName, NAME_RULE } from "./name-rule.js";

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
