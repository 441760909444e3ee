// Decrypts data that leaves the mesh's storage: definitions for workers, and tasks, errors and log lines for
// readers. If decryption fails, a reader gets a placeholder with the reason, and a task does not start.
import type { ScheduleState } from "../../gen/mesh/v1/schedule.js";
import type { Task, TaskDefinition, TaskError } from "../../gen/mesh/v1/task.js";
import type { TaskLogLine } from "../../gen/mesh/v1/task_log.js";
import { mapErrorTexts } from "./error-texts.js";
import {
  type DataOwner,
  FIELD,
  givenPlace,
  metadataField,
  noticePlace,
  stepField,
  taskPlace,
  isSealed,
  type Place,
} from "./sealed-text.js";
import { CannotOpen, type Seals } from "./seals.js";
import { type Payload, payloadText } from "../../wire/payload.js";
import type { ListTaskStepsResponse, Step } from "../../gen/mesh/v1/steps.js";

type Given = DataOwner & Pick<TaskDefinition, "data" | "metadata">;
type Open = (text: string, place: Place) => string;

/**
 * Decrypts a definition for its handler.
 * @throws CannotOpen
 */
export function openedDefinition(definition: TaskDefinition, seals: Seals): TaskDefinition {
  const open: Open = (text, place) => seals.open(text, place);
  return hasSealed(definition)
    ? { ...definition, ...openedGiven(definition, open, open) }
    : definition;
}

/** Decrypts a task. If a field cannot be decrypted, `unopened` has the reason. */
export function openedTask(task: Task, seals: Seals): Task {
  const { id, result, progressData, error, history } = task;
  const texts = [result, progressData, error?.message, ...history.map((attempt) => attempt.error)];
  const mayBeSealed =
    error?.details !== undefined || texts.some((text) => text !== undefined && isSealed(text));
  if (!hasSealed(task) && !mayBeSealed) return task;
  const look = new Look(seals);
  return {
    ...task,
    ...openedGiven(task, look.json, look.words),
    result: result === undefined ? undefined : look.json(result, taskPlace(id, FIELD.result)),
    progressData: progressData && look.json(progressData, taskPlace(id, FIELD.progress)),
    error: error && mapErrorTexts(id, error, look.words),
    history: history.map((attempt) => ({
      ...attempt,
      error: look.words(attempt.error, taskPlace(id, FIELD.message)),
      stack: look.words(attempt.stack, taskPlace(id, FIELD.stack)),
    })),
    unopened: look.fault,
  };
}

export function openedSteps(
  id: string,
  stored: readonly Step[],
  seals: Seals,
): Pick<ListTaskStepsResponse, "steps" | "unopened"> {
  const look = new Look(seals);
  const steps = stored.map((step) =>
    step.value === undefined
      ? step
      : { ...step, value: look.json(step.value, taskPlace(id, stepField(step))) },
  );
  return { steps, unopened: look.fault };
}

export function openedError(id: string, error: TaskError, seals: Seals): TaskError {
  return mapErrorTexts(id, error, new Look(seals).words);
}

/** Decrypts an error message, which may be truncated. */
export function openedMessage(id: string, message: string, seals: Seals): string {
  return new Look(seals).words(message, taskPlace(id, FIELD.message));
}

export function openedNotice(queue: string, notice: string, seals: Seals): string {
  return new Look(seals).words(notice, noticePlace(queue));
}

/** Decrypts a task's data and metadata for searching. */
export function seenDefinition(definition: TaskDefinition, seals: Seals): TaskDefinition {
  const { json, words } = new Look(seals);
  return hasSealed(definition)
    ? { ...definition, ...openedGiven(definition, json, words) }
    : definition;
}

/**
 * A template that cannot be decrypted is marked as hidden, so that clients do not write its placeholders back.
 */
export function openedSchedule(state: ScheduleState, seals: Seals): ScheduleState {
  const { schedule } = state;
  const { task } = schedule ?? {};
  if (schedule === undefined || task === undefined || !hasSealed(task)) return state;
  const look = new Look(seals);
  const opened = openedGiven({ ...task, schedule: schedule.name }, look.json, look.words);
  const payloadHidden = look.fault !== undefined || undefined;
  return { ...state, schedule: { ...schedule, task: { ...task, ...opened, payloadHidden } } };
}

/** Matches the messages of `CannotOpen`, as `Look` wraps them. */
const PLACEHOLDER =
  /^"?\((encrypted with the key \w+, which this node does not have: |\S+ of schedule \S+ was modified after it was encrypted )/;

/** Whether a value is the placeholder for a schedule field that could not be decrypted. */
export function isPlaceholder(value: Payload): boolean {
  return PLACEHOLDER.test(payloadText(value));
}

export function sealedProgress(taskId: string, data: string, seals: Seals): string {
  return seals.seal(data, taskPlace(taskId, FIELD.progress));
}

/** Encrypts a handler's log line for storage. */
export function sealedLine(taskId: string, line: TaskLogLine, seals: Seals): TaskLogLine {
  return {
    ...line,
    message: seals.sealWords(line.message, taskPlace(taskId, FIELD.line)),
    fields: seals.seal(line.fields, taskPlace(taskId, FIELD.lineFields)),
  };
}

export function openedLine(taskId: string, line: TaskLogLine, seals: Seals): TaskLogLine {
  const look = new Look(seals);
  const message = look.words(line.message, taskPlace(taskId, FIELD.line));
  const fields = look.words(line.fields, taskPlace(taskId, FIELD.lineFields));
  return { ...line, message, fields: look.fault === undefined ? fields : "" };
}

function hasSealed({ data, metadata }: Given): boolean {
  return isSealed(data) || Object.values(metadata).some(isSealed);
}

function openedGiven(given: Given, json: Open, words: Open): Pick<Task, "data" | "metadata"> {
  const metadata = Object.entries(given.metadata).map(([name, text]) => [
    name,
    words(text, givenPlace(given, metadataField(name))),
  ]);
  return {
    data: json(payloadText(given.data), givenPlace(given, FIELD.data)),
    metadata: Object.fromEntries(metadata) as Record<string, string>,
  };
}

/** Decrypts values for a reader, substituting a placeholder on failure. */
class Look {
  readonly #seals: Seals;
  /** The reason for the first decryption failure. */
  fault: string | undefined;

  constructor(seals: Seals) {
    this.#seals = seals;
  }

  readonly words: Open = (text, place) => this.#open(text, place, (fault) => `(${fault})`);

  /** Like `words`, but the placeholder is valid JSON. */
  readonly json: Open = (text, place) =>
    this.#open(text, place, (fault) => JSON.stringify(`(${fault})`));

  #open(text: string, place: Place, inItsPlace: (fault: string) => string): string {
    try {
      return this.#seals.open(text, place);
    } catch (error) {
      if (!(error instanceof CannotOpen)) throw error;
      this.fault ??= error.message;
      return inItsPlace(error.message);
    }
  }
}
