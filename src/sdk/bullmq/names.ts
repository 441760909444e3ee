// How BullMQ's names map to those of the mesh.
import { createHash } from "node:crypto";
import { isName, numberedTaskId, ULID_DIGITS } from "../../contract/input/identifiers.js";
import { NUMBERED_PREFIX_LENGTH } from "../../contract/input/transaction-limits.js";
import { isPlain } from "../../contract/input/text-rule.js";
import { BULLMQ_TYPE_PREFIX } from "../../contract/jobs.js";
import { DEFAULT_NAMESPACE, resolveNamespace } from "./namespace.js";

export const DEFAULT_PREFIX = "bull";

/** BullMQ creates the backend of a flow producer with this queue name. */
export const FLOW_PRODUCER = "";

/** The variable that holds the last job number of a queue. */
export const COUNTER_KEY = "last-id";

/** The variable that holds BullMQ's prefix and name for a queue, which the mesh's name may not show. */
export const NAME_KEY = "bullmq-name";

/** The variables of the backend and of the migration that a queue can have. */
const OWN_VARIABLES =
  /^(bullmq-|(claim|deduplication|follower|import|metrics|scheduler|waiting)\/|(exporting|imported-ids|last-id|limiter)$)/;

/** False for a variable of another application that uses the same queue. */
export function isOwnVariable(key: string): boolean {
  return OWN_VARIABLES.test(key);
}

const MAX_READABLE_LENGTH = 50;
const MAX_KEY_LENGTH = 200;

function digestOf(value: string | number | readonly string[]): Buffer {
  return createHash("sha256").update(JSON.stringify(value)).digest();
}

/**
 * The mesh's name for a BullMQ queue, as tokens and the dashboard use it. A valid queue name with the default
 * prefix and no namespace is unchanged. Any other gets a digest: `{mail}` becomes `mail-` and eight hexadecimal digits.
 *
 * @param namespace as for `taskmeshBackend`
 */
export function meshQueueName(
  name: string,
  prefix: string = DEFAULT_PREFIX,
  namespace?: string,
): string {
  const scope = scopeOf(resolveNamespace(namespace));
  if (scope === "" && prefix === DEFAULT_PREFIX && isName(name)) return name;
  const text = prefix === DEFAULT_PREFIX ? name : `${prefix}.${name}`;
  const readable = readableName(scope === "" ? text : `${scope}.${text}`);
  const key = `${prefix}:${name}`;
  return `${readable ?? "queue"}-${digestOf(scope === "" ? key : [scope, key]).toString("hex", 0, 4)}`;
}

/** What a namespace adds to the names of its queues. */
export function scopeOf(namespace: string): string {
  return namespace === DEFAULT_NAMESPACE ? "" : namespace;
}

/** Whether `meshQueueName` may have added a digest to the name. */
export function mayBeDerived(meshQueue: string): boolean {
  return /-[\da-f]{8}$/.test(meshQueue);
}

/** The closest valid name of a queue or worker, if the text has any letter or digit. */
export function readableName(text: string): string | undefined {
  const name = text.replace(/[^\w.-]+/g, "-").replace(/^[_.-]+|-+$/g, "");
  return name === "" ? undefined : name.slice(0, MAX_READABLE_LENGTH);
}

/** In BullMQ the queue selects the processor, so each queue has one task type. */
export function taskTypeOf(meshQueue: string): string {
  return BULLMQ_TYPE_PREFIX + meshQueue;
}

/** Converts an application's ID to a form that is valid in any mesh key. */
export function keyOf(id: string | number): string {
  const fits =
    typeof id === "string" && id.length <= MAX_KEY_LENGTH && isPlain(id) && !isDigest(id);
  return fits ? id : `#${digestOf(id).toString("base64url")}`;
}

/** Whether `keyOf` has replaced the ID. */
export function isDigest(key: string): boolean {
  return key.startsWith("#");
}

/**
 * Converts between the job IDs and task IDs of numbered jobs, without a lookup. A task ID is a prefix derived
 * from the queue, followed by the number.
 */
export class NumberedTaskIds {
  readonly prefix: string;

  constructor(meshQueue: string) {
    const digits = [...digestOf(meshQueue).subarray(1, NUMBERED_PREFIX_LENGTH)].map(
      (byte) => ULID_DIGITS[byte % 32],
    );
    this.prefix = `0${digits.join("")}`;
  }

  /** Undefined if the job ID is not a valid job number. */
  taskIdOf(jobId: string): string | undefined {
    return /^[1-9]\d{0,14}$/.test(jobId) ? numberedTaskId(this.prefix, Number(jobId)) : undefined;
  }

  jobIdOf(taskId: string): string | undefined {
    if (!taskId.startsWith(this.prefix)) return undefined;
    let number = 0;
    for (const digit of taskId.slice(NUMBERED_PREFIX_LENGTH))
      number = number * 32 + ULID_DIGITS.indexOf(digit);
    return String(number);
  }
}
