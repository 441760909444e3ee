// Implements BullMQ's deduplication. A queue variable names the job that owns each deduplication ID. A producer
// claims the ID and then submits the job. A claim whose task never appears is taken over, so a crash between
// the two steps loses no later job.
import { setTimeout as sleep } from "node:timers/promises";
import { OnDependencyFailure, type Task, TaskStatus } from "../../gen/mesh/v1/task.js";
import { monotonicMs } from "../../worker/attempts/real-time.js";
import { type AnyJob, isFinished, stateOf } from "./job-format.js";
import type { MeshQueue } from "./mesh-queue.js";
import { keyOf } from "./names.js";
import type { Draft } from "./submission.js";
import { removeTasks } from "./task-removal.js";
import { memberKey, type Stored } from "./variables.js";

const CLAIM_PREFIX = "deduplication/";

/** How long the task of another producer's claim may take to appear. */
const CLAIM_TIMEOUT_MS = 5_000;
const POLL_MS = 20;

interface Claim {
  readonly id: string;
  readonly taskId: string;
  /** Set for a claim with a TTL, which outlasts its task, once that task has been submitted. */
  readonly isSubmitted?: true;
  /** With `keepLastIfActive`: the active job that this one follows. */
  readonly follows?: Pick<Claim, "id" | "taskId">;
}

type Send = (draft: Draft) => Promise<Task | undefined>;

const claimKey = (id: string): string => memberKey(CLAIM_PREFIX, keyOf(id));

/**
 * Returns the new job, or the existing job that it duplicates. Calls with the same deduplication ID are
 * serialized.
 */
export function addDeduplicated(queue: MeshQueue, draft: Draft, send: Send): Promise<Claim> {
  const key = claimKey(draft.envelope.opts.deduplication?.id ?? "");
  return queue.runInOrder(key, () => new DeduplicatedAdd(queue, draft, send, key).run());
}

class DeduplicatedAdd {
  readonly #queue: MeshQueue;
  readonly #draft: Draft;
  readonly #send: Send;
  readonly #key: string;
  readonly #options: NonNullable<Draft["envelope"]["opts"]["deduplication"]>;
  readonly #ownClaim: Claim;
  readonly #ttlMs: number | undefined;

  constructor(queue: MeshQueue, draft: Draft, send: Send, key: string) {
    this.#queue = queue;
    this.#draft = draft;
    this.#send = send;
    this.#key = key;
    this.#options = draft.envelope.opts.deduplication ?? { id: "" };
    this.#ownClaim = { id: draft.envelope.id, taskId: draft.request.id };
    const { ttl = 0, keepLastIfActive = false } = this.#options;
    this.#ttlMs = ttl > 0 && !keepLastIfActive ? ttl : undefined;
  }

  async run(): Promise<Claim> {
    const queue = this.#queue;
    const key = this.#key;
    let stored: Stored<Claim> | undefined;
    let missing: { readonly taskId: string; readonly sinceMs: number } | undefined;
    for (;;) {
      // Finding this job's own claim means that the write was sent twice.
      const otherClaim = stored?.value.taskId === this.#ownClaim.taskId ? undefined : stored;
      const owner = otherClaim && (await queue.task(otherClaim.value.taskId));
      if (
        otherClaim !== undefined &&
        owner === undefined &&
        otherClaim.value.isSubmitted !== true
      ) {
        if (missing?.taskId !== otherClaim.value.taskId)
          missing = { taskId: otherClaim.value.taskId, sinceMs: monotonicMs() };
        if (monotonicMs() - missing.sinceMs < CLAIM_TIMEOUT_MS) {
          await sleep(POLL_MS);
          stored = await queue.variables.get({ key });
          continue;
        }
      }
      const result =
        otherClaim !== undefined && isLive(otherClaim, owner)
          ? await this.#deduplicate(otherClaim, owner)
          : await this.#claim(stored, this.#ownClaim, false);
      if ("taskId" in result) return result;
      stored = result.current;
    }
  }

  async #deduplicate(stored: Stored<Claim>, owner: Task | undefined): Promise<Claim | Conflict> {
    const { replace = false, extend = false, keepLastIfActive = false } = this.#options;
    const isFollower = owner !== undefined && owner.waitsFor.length > 0;
    if (
      owner !== undefined &&
      keepLastIfActive &&
      (isFollower || owner.status === TaskStatus.RUNNING)
    ) {
      const { id, taskId } = (isFollower && stored.value.follows) || stored.value;
      const result = await this.#claim(
        stored,
        { ...this.#ownClaim, follows: { id, taskId } },
        false,
      );
      if (!("taskId" in result)) return result;
      if (isFollower) await removeTasks(this.#queue, [owner]);
      return this.#publishDeduplicated({ id, taskId }, this.#ownClaim.id);
    }
    if (
      owner !== undefined &&
      replace &&
      owner.status === TaskStatus.SCHEDULED &&
      stateOf(owner) === "delayed"
    ) {
      const result = await this.#claim(stored, this.#ownClaim, !extend);
      if (!("taskId" in result)) return result;
      const { id } = stored.value;
      if ((await removeTasks(this.#queue, [owner])).size > 0)
        await this.#queue.variables.publish({ event: "removed", jobId: id, prev: "delayed" });
      return this.#publishDeduplicated(result, id);
    }
    if (extend && !replace && this.#ttlMs !== undefined) {
      const change = { value: { ...stored.value, isSubmitted: true }, ttlMs: this.#ttlMs };
      const { isWritten, current } = await this.#queue.variables.replace(this.#key, stored, change);
      if (!isWritten) return { current };
    }
    return this.#publishDeduplicated(stored.value, this.#ownClaim.id);
  }

  /** Claims the ID and submits the job, unless the variable has changed since it was read. */
  async #claim(
    stored: Stored<Claim> | undefined,
    claim: Claim,
    keepsTtl: boolean,
  ): Promise<Claim | Conflict> {
    const queue = this.#queue;
    const key = this.#key;
    const draft = this.#draft;
    const ttl = { ttlMs: this.#ttlMs, keepsTtl: keepsTtl && stored?.ttlMs !== undefined };
    const { isWritten, current } = await queue.variables.replace(key, stored, {
      value: claim,
      ...ttl,
    });
    if (!isWritten) return { current };
    const replaceOwnClaim = async (value: Claim | undefined): Promise<void> => {
      if (current?.value.taskId !== claim.taskId) return;
      await queue.variables.replace(key, current, { value, ...ttl, keepsTtl: true });
    };
    const after = claim.follows && {
      after: [claim.follows.taskId],
      onDependencyFailure: OnDependencyFailure.RUN,
    };
    const existing = await this.#send({ ...draft, request: { ...draft.request, ...after } });
    if (existing !== undefined) await replaceOwnClaim(stored?.value);
    else if (this.#ttlMs !== undefined) await replaceOwnClaim({ ...claim, isSubmitted: true });
    return { id: claim.id, taskId: existing?.id ?? claim.taskId };
  }

  async #publishDeduplicated(retained: Claim, droppedId: string): Promise<Claim> {
    await this.#queue.variables.publish({
      event: "deduplicated",
      jobId: retained.id,
      deduplicationId: this.#options.id,
      deduplicatedJobId: droppedId,
    });
    return retained;
  }
}

interface Conflict {
  readonly current: Stored<Claim> | undefined;
}

/** A claim lasts for its TTL, or without one until its job finishes. */
function isLive({ value, ttlMs }: Stored<Claim>, owner: Task | undefined): boolean {
  if (owner === undefined) return value.isSubmitted === true;
  return ttlMs !== undefined || !(isFinished(owner) || owner.status === TaskStatus.CANCELLED);
}

export async function ownerJobIdOf(queue: MeshQueue, id: string): Promise<string | null> {
  await queue.waitForPendingWrites();
  const stored = await queue.variables.get<Claim>({ key: claimKey(id) });
  const owner = stored && (await queue.task(stored.value.taskId));
  if (stored === undefined || !isLive(stored, owner)) return null;
  const isFollower = owner !== undefined && owner.waitsFor.length > 0;
  return ((isFollower && stored.value.follows) || stored.value).id;
}

/**
 * Frees a deduplication ID, and returns whether it was held.
 * @param isHeldBy selects the claims to delete
 */
export async function releaseId(
  queue: MeshQueue,
  id: string,
  isHeldBy: (jobId: string, hasTtl: boolean) => boolean = () => true,
): Promise<boolean> {
  const key = claimKey(id);
  let stored = await queue.variables.get<Claim>({ key });
  while (stored !== undefined && isHeldBy(stored.value.id, stored.ttlMs !== undefined)) {
    const { isWritten, current } = await queue.variables.replace(key, stored, { value: undefined });
    if (isWritten) return true;
    stored = current;
  }
  return false;
}

/** @param isRemoval a removal also frees an ID that has a TTL */
export async function releaseIdOf(
  queue: MeshQueue,
  { envelope }: AnyJob,
  isRemoval: boolean,
): Promise<void> {
  const id = envelope.opts.deduplication?.id;
  if (id === undefined) return;
  await releaseId(queue, id, (owner, hasTtl) => owner === envelope.id && (isRemoval || !hasTtl));
}
