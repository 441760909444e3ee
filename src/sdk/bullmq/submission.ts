// Turns a new job into a task, and submits it.
import type { JobJson } from "bullmq";
import type { QueueRetention } from "../../gen/mesh/v1/queue.js";
import { type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import type { SubmitTaskRequest, SubmitTaskResponse } from "../../gen/mesh/v1/task_service.js";
import { payloadText } from "../../wire/payload.js";
import { createTaskIdGenerator } from "../../rpc/transport/task-ids.js";
import { unsupported } from "./errors.js";
import {
  checkedDelay,
  type Envelope,
  isFinished,
  isRemoved,
  meshPriorityOf,
  submissionOf,
} from "./job-format.js";
import { withEnvelope } from "./jobs.js";
import type { MeshQueue } from "./mesh-queue.js";
import { hasCode } from "./session.js";

const newTaskId = createTaskIdGenerator();

export interface Draft {
  readonly envelope: Envelope;
  /** JSON text. */
  readonly data: string;
  readonly request: SubmitTaskRequest;
  readonly queueRetention: QueueRetention;
}

/** Throws for options that the mesh cannot honour, before anything is stored. */
export function checkJob(queue: MeshQueue, { opts }: Pick<JobJson, "opts">): void {
  if (opts.lifo === true) throw unsupported("the lifo option", "use priorities instead");
  meshPriorityOf(opts.priority, queue.session.options.priority);
  checkedDelay(opts.delay ?? 0);
}

/** @param isNumbered the job's ID is a new number of the queue's counter */
export function draftOf(
  queue: MeshQueue,
  envelope: Envelope,
  data: string,
  queueRetention: QueueRetention,
  isNumbered = false,
): Draft {
  const { id, opts, timestamp } = envelope;
  const { delay = 0, priority } = opts;
  const request = submissionOf(envelope, data, {
    taskId: (isNumbered ? queue.taskIds.taskIdOf(id) : undefined) ?? newTaskId(),
    meshQueue: queue.meshName,
    priority: meshPriorityOf(priority, queue.session.options.priority),
    runAtMs:
      delay > 0 ? queue.session.clock.meshTimeOf(timestamp + checkedDelay(delay)) : undefined,
    isKeyed: !isNumbered,
    queueRetention,
  });
  return { envelope, data, request, queueRetention };
}

/**
 * Queues the submission synchronously. Resolves with the task that already has the job's ID, if there is one.
 */
export function submitDraft(queue: MeshQueue, draft: Draft): Promise<Task | undefined> {
  const existing = submit(queue, draft);
  queue.trackSubmission(draft.request.id, existing);
  return existing;
}

async function submit(queue: MeshQueue, draft: Draft): Promise<Task | undefined> {
  const { envelope, data, request, queueRetention } = draft;
  const send = (matchesFinished: boolean | undefined): Promise<SubmitTaskResponse> =>
    withEnvelope(envelope, data, payloadText(request.data), (text) =>
      queue.session.submit({ ...request, data: text, matchesFinished }),
    );
  try {
    const { task, created } = await send(request.matchesFinished);
    if (created || task === undefined) return undefined;
    const { completedCount, deadCount } = queueRetention;
    const retainedCount = task.status === TaskStatus.COMPLETED ? completedCount : deadCount;
    if (!isRemoved(task) && !(isFinished(task) && retainedCount === 0)) return task;
  } catch (error) {
    if (hasCode(error, "outcome_unknown"))
      error.message =
        "the job may or may not have been added; give it a jobId to add it again safely";
    if (!hasCode(error, "gone")) throw error;
  }
  // The job with that ID has been removed, so only an unfinished successor counts.
  const { task, created } = await send(undefined);
  return created ? undefined : task;
}
