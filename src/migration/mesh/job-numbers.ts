// Keeps the numeric IDs of imported jobs apart from those that the mesh gives to new jobs.
import type { JobJson } from "bullmq";
import { TaskState } from "../../gen/mesh/v1/task.js";
import { hasRevision, write } from "../../sdk/bullmq/changes.js";
import type { MeshQueue } from "../../sdk/bullmq/mesh-queue.js";
import { COUNTER_KEY } from "../../sdk/bullmq/names.js";

/** The mesh has never used the numbers in (after, last], and never will. */
interface Reservation {
  readonly after: number;
  readonly last: number;
}

export class JobNumbers {
  readonly #gap: number;
  readonly #reservations = new Map<MeshQueue, Promise<Reservation>>();

  /** @param gap how many further numbers to leave to an application that still adds jobs to Redis */
  constructor(gap: number) {
    this.#gap = gap;
  }

  /** Raises the mesh's counter to at least `number`. */
  reserve(queue: MeshQueue, number: number): Promise<Reservation> {
    const previous = Promise.resolve(this.#reservations.get(queue)).catch(() => undefined);
    const next = previous.then((known) =>
      known !== undefined && number <= known.last ? known : raiseCounter(queue, number + this.#gap),
    );
    this.#reservations.set(queue, next);
    return next;
  }

  /** Whether the job's number is free or belongs to another job. A custom ID is checked when the job is stored. */
  async useOf(
    queue: MeshQueue,
    { id, name, timestamp }: JobJson,
  ): Promise<"free" | "other" | "unknown"> {
    const taskId = queue.taskIds.taskIdOf(id);
    if (taskId === undefined) return "unknown";
    if (Number(id) > (await this.reserve(queue, Number(id))).after) return "free";
    const found = await queue.findTask(queue.taskRef(taskId));
    if (found === undefined) return "free";
    if (found.state === TaskState.CANCELLED) return "other";
    const { envelope } = queue.jobOf(found);
    return envelope.timestamp === timestamp && envelope.name === name ? "unknown" : "other";
  }
}

async function raiseCounter(queue: MeshQueue, last: number): Promise<Reservation> {
  const counter = queue.variable(COUNTER_KEY);
  for (;;) {
    const stored = await queue.read<number>(counter);
    const after = stored?.value ?? 0;
    if (after >= last) return { after, last: after };
    const changes = [write(counter, { $case: "counter", value: last })];
    const conditions = [hasRevision(counter, stored?.revision)];
    if ((await queue.transact(changes, { conditions })).applied) return { after, last };
  }
}
