// BullMQ's deduplication. A variable, the claim, links each deduplication ID to the job that owns it. With
// `keepLastIfActive`, a second one links to the parked job that follows the active owner.
import type { JobsOptions } from "bullmq";
import { TaskState } from "../../gen/mesh/v1/task.js";
import type { Change, TaskRef, VariableRef } from "../../gen/mesh/v1/transaction.js";
import {
  atTime,
  deleteTask,
  edit,
  exists,
  FROM_MESH,
  increment,
  inState,
  isSet,
  type JobEvent,
  not,
  parked,
  publish,
  RELEASED,
  report,
  stopWhen,
  taskRef,
  variableRef,
  when,
  write,
} from "./changes.js";
import { checkedDelay, type Draft, type Job, writeChanges } from "./job-format.js";
import type { MeshQueue } from "./mesh-queue.js";
import { COUNTER_KEY, keyOf } from "./names.js";
import { isEnabled, numberOf, textOf } from "./options.js";

type Options = NonNullable<JobsOptions["deduplication"]>;

const UNFINISHED = [
  TaskState.DELAYED,
  TaskState.PENDING,
  TaskState.RUNNING,
  TaskState.WAITING_FOR_CHILDREN,
];

/** The variables of one deduplication ID, and the tasks that they link to. */
export class Claim {
  readonly variable: VariableRef;
  readonly owner: TaskRef;
  readonly #queue: MeshQueue;
  readonly #followerVariable: VariableRef;
  readonly #follower: TaskRef;

  /** @param isKey `id` is already in the form of `keyOf` */
  constructor(queue: MeshQueue, id: string | number, isKey = false) {
    const { meshName } = queue;
    const key = isKey ? textOf(id) : keyOf(id);
    this.#queue = queue;
    this.variable = variableRef(meshName, `claim/${key}`);
    this.owner = taskRef(meshName, { link: this.variable.key });
    this.#followerVariable = variableRef(meshName, `follower/${key}`);
    this.#follower = taskRef(meshName, {
      link: this.#followerVariable.key,
      states: [TaskState.PARKED],
    });
  }

  link(task: TaskRef, ttlMs?: number, keepsTtl = false): Change {
    return write(this.variable, { $case: "link", value: task }, { ttlMs, keepsTtl });
  }

  /**
   * Adds a job unless it is a duplicate.
   * @param tag reported with the ID of the job that it duplicates
   */
  add(draft: Draft, options: Options, tag: number): Change[] {
    const ttl = numberOf(options.ttl) ?? 0;
    const extend = isEnabled(options.extend);
    const keepLastIfActive = isEnabled(options.keepLastIfActive);
    // BullMQ neither replaces nor reschedules a job for the parent of a flow.
    const isPlain = draft.envelope.hasChildren !== true;
    const replace = isPlain && isEnabled(options.replace);
    const ttlMs = ttl > 0 && !keepLastIfActive ? Math.ceil(ttl) : undefined;
    const queue = this.#queue.meshName;
    const delayedOwner = inState(this.owner, TaskState.DELAYED);
    const deduplicated = (
      jobId: Draft["eventId"],
      deduplicatedJobId: Draft["eventId"],
    ): JobEvent => ({
      event: "deduplicated",
      jobId,
      deduplicationId: textOf(options.id),
      deduplicatedJobId,
    });
    const droppedFor = ({ owner }: Claim): Change[] => [
      publish(queue, [deduplicated(FROM_MESH.subjectId, draft.eventId)], owner),
      report(tag, owner),
    ];
    const dropped = droppedFor(this);
    const changes = [this.#freeIfFinished()];
    const [, twin] = replace || keepLastIfActive ? [] : claimsOf(this.#queue, options.id);
    if (twin !== undefined)
      changes.push(twin.#freeIfFinished(), stopWhen([isSet(twin.variable)], ...droppedFor(twin)));
    if (keepLastIfActive) {
      const { opts, name } = draft.envelope;
      const notice = JSON.stringify([{ event: "added", jobId: FROM_MESH.subjectId, name }]);
      const delayMs = checkedDelay(opts.delay ?? 0);
      const placement = parked({ delayMs, front: isEnabled(opts.lifo), notice });
      changes.push(
        stopWhen(
          [exists(inState(this.owner, TaskState.RUNNING))],
          deleteTask(this.#follower),
          draft.submit(placement),
          write(this.#followerVariable, { $case: "link", value: draft.ref }),
          this.link(this.owner),
          ...dropped,
        ),
      );
    }
    if (!replace && extend && ttl > 0) dropped.unshift(this.link(this.owner, ttlMs));
    if (isPlain && !replace && isEnabled(options.reschedule)) {
      const { dueAtMs, envelope } = draft;
      const delayed = { event: "delayed", jobId: FROM_MESH.subjectId, delay: dueAtMs };
      dropped.push(
        when(
          [exists(delayedOwner)],
          edit(delayedOwner, { placement: atTime(this.#queue.session.clock.meshTimeOf(dueAtMs)) }),
          ...writeChanges(delayedOwner, { delay: envelope.opts.delay ?? 0 }),
          publish(queue, [delayed], this.owner),
        ),
      );
    }
    if (!replace)
      return [
        ...changes,
        stopWhen([isSet(this.variable)], ...dropped),
        ...draft.changes,
        this.link(draft.ref, ttlMs),
      ];
    const removed = { event: "removed", jobId: FROM_MESH.subjectId, prev: "delayed" };
    return [
      ...changes,
      // BullMQ emits no event if it cannot replace the owner.
      stopWhen([isSet(this.variable), not(exists(delayedOwner))], report(tag, this.owner)),
      when(
        [exists(delayedOwner)],
        publish(queue, [removed, deduplicated(draft.eventId, FROM_MESH.subjectId)], this.owner),
        deleteTask(delayedOwner),
      ),
      ...draft.changes,
      this.link(draft.ref, ttlMs, ttlMs !== undefined && !extend),
    ];
  }

  /** Frees the ID after its owner has finished, unless it has a TTL, and adds the job that follows the owner. */
  finish(jobId: string): Change[] {
    return [
      when([isSet(this.variable, { permanent: true, linksTo: jobId })], write(this.variable)),
      when(
        [exists(this.#follower)],
        increment(this.#queue.variable(COUNTER_KEY)),
        this.link(this.#follower),
        edit(this.#follower, { placement: RELEASED }),
        write(this.#followerVariable),
      ),
    ];
  }

  /** Frees the ID if this job owns it. */
  remove(jobId: string): Change {
    return when([isSet(this.variable, { linksTo: jobId })], ...this.#delete());
  }

  /** The mesh can also finish a job without BullMQ, such as one that is cancelled. */
  #freeIfFinished(): Change {
    const hasFinished = not(exists(inState(this.owner, ...UNFINISHED)));
    return when([isSet(this.variable, { permanent: true }), hasFinished], ...this.#delete());
  }

  #delete(): Change[] {
    return [write(this.variable), deleteTask(this.#follower), write(this.#followerVariable)];
  }
}

/** A number and its text are one ID, but the stored format gives them different keys. The given form comes first. */
function claimsOf(queue: MeshQueue, id: string | number): Claim[] {
  const twin = typeof id === "number" ? String(id) : Number(id);
  return (String(twin) === String(id) ? [id, twin] : [id]).map((form) => new Claim(queue, form));
}

export function claimOf(queue: MeshQueue, { envelope }: Job): Claim | undefined {
  const id = envelope.opts.deduplication?.id;
  return id ? new Claim(queue, id) : undefined;
}

export async function ownerIdOf(queue: MeshQueue, id: string): Promise<string | null> {
  const owners = await Promise.all(
    claimsOf(queue, id).map(({ variable }) => queue.readText(variable)),
  );
  return owners.find((owner) => owner !== undefined)?.value ?? null;
}

/**
 * Frees a deduplication ID, and returns whether it was held.
 * @param linksTo the job that must hold it
 */
export async function releaseId(queue: MeshQueue, id: string, linksTo?: string): Promise<boolean> {
  const releases = claimsOf(queue, id).map(({ variable }) =>
    queue.transact([write(variable)], { conditions: [isSet(variable, { linksTo })] }),
  );
  return (await Promise.all(releases)).some(({ applied }) => applied);
}

export function releaseClaim(queue: MeshQueue, job: Job): Change[] {
  const claim = claimOf(queue, job);
  return claim === undefined ? [] : [claim.remove(job.id)];
}
