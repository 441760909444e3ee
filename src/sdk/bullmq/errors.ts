// The errors that BullMQ's own backends throw. Applications match on their codes and messages, so these must be
// identical.
import { MAX_VALUE_BYTES, tooLargeRule } from "../../contract/input/value-limits.js";

function errorWithCode(code: number, message: string): Error {
  return Object.assign(new Error(message), { code });
}

export const missingJob = (id: string, command: string): Error =>
  errorWithCode(-1, `Missing key for job ${id}. ${command}`);

export const missingLock = (id: string, command: string): Error =>
  errorWithCode(-2, `Missing lock for job ${id}. ${command}`);

export const notInState = (id: string, state: string, command: string): Error =>
  errorWithCode(-3, `Job ${id} is not in the ${state} state. ${command}`);

export const pendingChildren = (id: string, command: string): Error =>
  errorWithCode(-4, `Job ${id} has pending dependencies. ${command}`);

export const missingParent = (parentKey: string, command: string): Error =>
  errorWithCode(-5, `Missing key for parent job ${parentKey}. ${command}`);

export const lockMismatch = (id: string, command: string): Error =>
  errorWithCode(-6, `Lock mismatch for job ${id}. Cmd ${command} from active`);

export const parentNotReplaceable = (parentKey: string): Error =>
  errorWithCode(-7, `The parent job ${parentKey} cannot be replaced. addJob`);

export const ownedByScheduler = (id: string): Error =>
  errorWithCode(
    -8,
    `Job ${id} belongs to a job scheduler and cannot be removed directly. removeJob`,
  );

/** BullMQ recognizes an `UnrecoverableError` by its name. */
export const failedChildren = (id: string, command: string): Error =>
  Object.assign(
    errorWithCode(
      -9,
      `Cannot complete job ${id} because it has at least one failed child. ${command}`,
    ),
    { name: "UnrecoverableError" },
  );

export const iterationExists = (): Error =>
  errorWithCode(
    -10,
    "Cannot create job scheduler iteration - job ID already exists. addJobScheduler",
  );

export const slotsBusy = (): Error =>
  errorWithCode(
    -11,
    "Cannot create job scheduler iteration - current and next time slots already have jobs. addJobScheduler",
  );

/** Whether a scheduler's next job could not be added, because its ID is taken. */
export function isCollision(error: unknown): boolean {
  const { code } = error as { code?: unknown };
  return code === -10 || code === -11;
}

export const connectionClosed = (): Error => new Error("Connection is closed.");

export function unsupported(feature: string, remedy: string): Error {
  return new Error(`the taskmesh backend does not support ${feature}: ${remedy}`);
}

/** BullMQ does not retry an error of this name. Another run would only repeat the job's effects. */
export function resultTooLarge(jobId: string, bytes: number): Error {
  const error = new Error(`the result of job ${jobId} ${tooLargeRule(bytes, MAX_VALUE_BYTES)}`);
  return Object.assign(error, { name: "UnrecoverableError" });
}
