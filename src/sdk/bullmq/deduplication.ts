// BullMQ's deduplication. A variable, the claim, links each deduplication ID to the job that owns it. With
// `keepLastIfActive`, a second one links to the parked job that follows the active owner.
import type { JobsOptions } from "bullmq";
import { TaskState } from "../../gen/mesh/v1/task.js";
import type { Change, TaskRef, VariableRef } from "../../gen/mesh/v1/transaction.js";
import {
  atTime,
  cappedMs,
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
import { type Draft, type Job, writeChanges } from "./job-format.js";
import type { MeshQueue } from "./mesh-queue.js";
import { COUNTER_KEY, keyOf } from "./names.js";
import { isEnabled, numberOf, textOf } from "./options.js";

type Options = NonNullable<JobsOptions["deduplication"]>;

/** The options as they apply to one job. */
interface Rule {
  readonly id: string;
  readonly ttlMs: number | undefined;
  readonly extend: boolean;
  readonly keepLastIfActive: boolean;
  readonly replace: boolean;
  readonly reschedule: boolean;
}

export const CLAIM_PREFIX = "claim/";
export const FOLLOWER_PREFIX = "follower/";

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
  readonly follower: TaskRef;
  readonly #queue: MeshQueue;
  readonly #followerVariable: VariableRef;

  /** @param isKey `id` is already in the form of `keyOf` */
  constructor(queue: MeshQueue, id: string | number, isKey = false) {
    const { meshName } = queue;
    const key = isKey ? textOf(id) : keyOf(id);
    this.#queue = queue;
    this.variable = variableRef(meshName, CLAIM_PREFIX + key);
    this.owner = taskRef(meshName, { link: this.variable.key });
    this.#followerVariable = variableRef(meshName, FOLLOWER_PREFIX + key);
    this.follower = taskRef(meshName, {
      link: this.#followerVariable.key,
      states: [TaskState.PARKED],
    });
  }

  link(task: TaskRef, ttlMs?: number, keepsTtl = false): Change {
    return write(this.variable, { $case: "link", value: task }, { ttlMs, keepsTtl });
  }

  /** Replaces the job that is added when the owner finishes. */
  parkFollower({
    envelope: { name, opts },
    ref,
    submit,
  }: Pick<Draft, "envelope" | "ref" | "submit">): Change[] {
    const notice = JSON.stringify([{ event: "added", jobId: FROM_MESH.subjectId, name }]);
    const delayMs = cappedMs(opts.delay);
    return [
      deleteTask(this.follower),
      submit(parked({ delayMs, front: isEnabled(opts.lifo), notice })),
      write(this.#followerVariable, { $case: "link", value: ref }),
    ];
  }

  /** Exits if the ID is held, unless the job may replace the owner. */
  dropDuplicate(draft: Draft, rule: Rule, tag: number): Change[] {
    const queue = this.#queue.meshName;
    const { opts } = draft.envelope;
    const delayedOwner = inState(this.owner, TaskState.DELAYED);
    const dropped = [
      publish(queue, [deduplicated(rule, FROM_MESH.subjectId, draft.eventId)], this.owner),
      report(tag, this.owner),
    ];
    const changes = [this.#freeIfFinished()];
    if (rule.keepLastIfActive) {
      changes.push(
        stopWhen(
          [exists(inState(this.owner, TaskState.RUNNING))],
          ...this.parkFollower(draft),
          this.link(this.owner),
          ...dropped,
        ),
      );
    }
    // BullMQ emits no event if it cannot replace the owner.
    if (rule.replace)
      return [
        ...changes,
        stopWhen([isSet(this.variable), not(exists(delayedOwner))], report(tag, this.owner)),
      ];
    if (rule.extend) dropped.unshift(this.link(this.owner, rule.ttlMs));
    if (rule.reschedule) {
      const { dueAtMs } = draft;
      const delayed = { event: "delayed", jobId: FROM_MESH.subjectId, delay: dueAtMs };
      dropped.push(
        when(
          [exists(delayedOwner)],
          edit(delayedOwner, { placement: atTime(this.#queue.session.clock.meshTimeOf(dueAtMs)) }),
          ...writeChanges(delayedOwner, { delay: opts.delay ?? 0 }),
          publish(queue, [delayed], this.owner),
        ),
      );
    }
    return [...changes, stopWhen([isSet(this.variable)], ...dropped)];
  }

  removeDelayedOwner(draft: Draft, rule: Rule): Change {
    const delayedOwner = inState(this.owner, TaskState.DELAYED);
    const events = [
      { event: "removed", jobId: FROM_MESH.subjectId, prev: "delayed" },
      deduplicated(rule, draft.eventId, FROM_MESH.subjectId),
    ];
    return when(
      [exists(delayedOwner)],
      publish(this.#queue.meshName, events, this.owner),
      deleteTask(delayedOwner),
    );
  }

  /** Frees the ID after its owner has finished, unless it has a TTL, and adds the job that follows the owner. */
  finish(jobId: string): Change[] {
    return [
      when([isSet(this.variable, { permanent: true, linksTo: jobId })], write(this.variable)),
      when(
        [exists(this.follower)],
        increment(this.#queue.variable(COUNTER_KEY)),
        this.link(this.follower),
        edit(this.follower, { placement: RELEASED }),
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
    return [write(this.variable), deleteTask(this.follower), write(this.#followerVariable)];
  }
}

function ruleOf(options: Options, { envelope }: Draft): Rule {
  const ttl = numberOf(options.ttl) ?? 0;
  const keepLastIfActive = isEnabled(options.keepLastIfActive);
  // BullMQ neither replaces nor reschedules a job for the parent of a flow.
  const isPlain = envelope.hasChildren !== true;
  return {
    id: textOf(options.id),
    ttlMs: ttl > 0 && !keepLastIfActive ? ttl : undefined,
    extend: ttl > 0 && isEnabled(options.extend),
    keepLastIfActive,
    replace: isPlain && isEnabled(options.replace),
    reschedule: isPlain && isEnabled(options.reschedule),
  };
}

function deduplicated(
  { id }: Rule,
  jobId: Draft["eventId"],
  deduplicatedJobId: Draft["eventId"],
): JobEvent {
  return { event: "deduplicated", jobId, deduplicationId: id, deduplicatedJobId };
}

/** A number and its text are one ID, but the stored format gives them different keys. The given form comes first. */
function formsOf(id: string | number): (string | number)[] {
  const twin = typeof id === "number" ? String(id) : Number(id);
  return String(twin) === String(id) ? [id, twin] : [id];
}

export function claimsOf(queue: MeshQueue, id: string | number | undefined): Claim[] {
  return id ? formsOf(id).map((form) => new Claim(queue, form)) : [];
}

/**
 * Adds a job unless it is a duplicate.
 * @param tag reported with the ID of the job that it duplicates
 */
export function addDeduplicated(
  queue: MeshQueue,
  draft: Draft,
  options: Options,
  tag: number,
): Change[] {
  const rule = ruleOf(options, draft);
  const claims = claimsOf(queue, options.id);
  const [own, ...twins] = claims as [Claim, ...Claim[]];
  const checks = claims.flatMap((claim) => claim.dropDuplicate(draft, rule, tag));
  if (!rule.replace) return [...checks, ...draft.changes, own.link(draft.ref, rule.ttlMs)];
  const takeOver = (claim: Claim): Change =>
    claim.link(draft.ref, rule.ttlMs, rule.ttlMs !== undefined && !rule.extend);
  return [
    ...checks,
    ...claims.map((claim) => claim.removeDelayedOwner(draft, rule)),
    ...draft.changes,
    // The job takes over the claim that has the remaining TTL. Stored data can have both.
    ...twins.flatMap((twin) => [
      stopWhen([isSet(twin.variable), not(isSet(own.variable))], takeOver(twin)),
      write(twin.variable),
    ]),
    takeOver(own),
  ];
}

/** How many branches of a transaction submit a job with these options. */
export function countSubmissions(options: Options | undefined): number {
  return options && isEnabled(options.keepLastIfActive) ? 1 + formsOf(options.id).length : 1;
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
  return claimsOf(queue, job.envelope.opts.deduplication?.id).map((claim) => claim.remove(job.id));
}

export function finishClaim(queue: MeshQueue, job: Job): Change[] {
  return claimsOf(queue, job.envelope.opts.deduplication?.id).flatMap((claim) =>
    claim.finish(job.id),
  );
}
