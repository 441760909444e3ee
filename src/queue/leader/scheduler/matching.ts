// Matches pending tasks to free slots. The caller proposes the resulting assignments.
import type { AssignCommand, Assignment } from "../../../gen/mesh/v1/command.js";
import { isIsolated } from "../../../contract/worker-protocol.js";
import { QueueOfferPools } from "../../balancing/offer-pool.js";
import {
  type BalancerPolicy,
  type SlotOffer,
  hasHandler,
  isEligible,
  type QueuedRequirements,
} from "../../balancing/policy.js";
import type { PendingSet } from "../../pending/pending-set.js";
import type { PendingTask } from "../../task/pending-task.js";
import type { Batches } from "./batches.js";
import type { WorkerDirectory } from "./worker-directory.js";
import type { PrefetchCredit } from "./prefetch-credit.js";

/** The result of matching, with one command per node that got work. */
export interface MatchResult {
  readonly assigns: readonly AssignCommand[];
  /** The candidate nodes and their remaining slots. */
  readonly offers: readonly SlotOffer[];
  /** When a rate-limited queue may start its next task. Infinity if none is waiting. */
  readonly opensAtMs: number;
  /** Tasks that were next in line but past their deadline. They are no longer pending. */
  readonly overdue: readonly string[];
}

const NO_MATCHES: MatchResult = { assigns: [], offers: [], opensAtMs: Infinity, overdue: [] };

/**
 * Assigns up to `limit` tasks, the most urgent first. The policy picks a node for each from those that have a
 * free slot, the type and the labels. Removes the tasks from `pending` and occupies their slots in `workers`.
 *
 * @param atMs time of the entry that will hold the assignments
 * @param credit used only after the free slots of all workers are filled; default: no prefetch
 * @param batches default: every task takes a slot
 */
export function matchTasks(
  pending: PendingSet,
  workers: WorkerDirectory,
  policy: BalancerPolicy,
  limit: number,
  atMs: number,
  credit?: PrefetchCredit,
  batches?: Batches,
): MatchResult {
  if (pending.size === 0) return NO_MATCHES;
  const byNode = new Map<string, Assignment[]>();
  const overdue: string[] = [];
  let opensAtMs = Infinity;
  let remaining = limit;

  const fillSlots = (
    available: readonly SlotOffer[],
    limitCredit?: (task: PendingTask) => void,
  ): void => {
    const filling = limitCredit === undefined ? batches : undefined;
    if (available.length === 0 && filling?.hasOpen !== true) return;
    const offers = new QueueOfferPools(available, policy);
    const isRunnable = (requirements: QueuedRequirements): boolean =>
      offers.has(requirements) || filling?.mayAccept(requirements) === true;
    const accept =
      limitCredit === undefined
        ? filling && batchLimiter(filling, available, offers)
        : (task: PendingTask): boolean => {
            limitCredit(task);
            return isRunnable(task);
          };
    const round = pending.startRound(atMs);
    const hasCapacity = (): boolean => offers.hasFreeSlot || filling?.hasOpen === true;
    for (; remaining > 0 && hasCapacity(); remaining -= 1) {
      const task = round.take(isRunnable, accept, hasCapacity);
      if (task === undefined) break;
      const joined = filling?.find(task);
      const worker = joined?.worker ?? offers.take(task);
      const { id, hello, running } = worker;
      const assignment = assignmentOf(task);
      assignment.batch = (joined ?? filling?.open(task, worker, atMs))?.batch;
      if (workers.batches.add(id, assignment)) {
        if (running >= hello.concurrency) assignment.behindSlots = hello.concurrency;
        workers.adjustRunning(id, 1);
      }
      const assignments = byNode.get(id);
      if (assignments === undefined) byNode.set(id, [assignment]);
      else assignments.push(assignment);
    }
    overdue.push(...round.overdue);
    opensAtMs = Math.min(opensAtMs, round.opensAtMs);
  };

  const hasTasks = pending.queuesWithLines();
  const slotOffers = workers.offers(policy, undefined, hasTasks, Math.min(limit, pending.size));
  batches?.startRound(atMs, (id) => {
    const worker = workers.get(id);
    return worker !== undefined && workers.acceptsWork(worker);
  });
  // A slot that no task can use would make the round examine every queue.
  const types = pending.types();
  fillSlots(slotOffers.filter(({ worker }) => types.some((type) => hasHandler(worker, type))));
  batches?.endRound();
  // A round that finds overdue tasks may stop before every free slot is filled.
  if (credit?.isEnabled === true && pending.size > 0 && overdue.length === 0) {
    const prefetchOffers = workers.offers(
      policy,
      (worker) => credit.creditOf(worker, atMs),
      hasTasks,
    );
    fillSlots(prefetchOffers, creditLimiter(prefetchOffers, credit, atMs));
  }
  for (const nodeId of byNode.keys()) {
    const worker = workers.get(nodeId);
    const isListed = slotOffers.some((offer) => offer.worker === worker);
    if (worker !== undefined && !isListed) slotOffers.push({ worker, freeSlots: 0 });
  }
  const assigns = [...byNode].map(([nodeId, assignments]) => ({
    nodeId,
    assignments,
    leaseMs: workers.requestedLeaseMs(nodeId),
  }));
  return { assigns, offers: slotOffers, opensAtMs, overdue };
}

/** Rejects a task that fits no open batch and has no slot. */
function batchLimiter(
  batches: Batches,
  available: readonly SlotOffer[],
  offers: QueueOfferPools,
): (task: PendingTask) => boolean {
  return (task) => {
    if (isIsolated(task)) batches.withdrawOffers(task, available);
    else if (!batches.hasOpen || batches.find(task) !== undefined) return true;
    if (offers.has(task)) return true;
    batches.block(task.type);
    return false;
  };
}

/**
 * Reduces the credit in `offers` to what the next task permits. If that task cannot be prefetched, the workers
 * that can run it get no more tasks. Prefetching past it would keep their slots full and starve it.
 */
function creditLimiter(
  offers: readonly SlotOffer[],
  credit: PrefetchCredit,
  atMs: number,
): (task: PendingTask) => void {
  let previous: PendingTask | undefined;
  return (task) => {
    const isAllowed = credit.allows(task, atMs);
    if (isAllowed && previous !== undefined && hasSameRequirements(task, previous)) return;
    previous = task;
    for (const offer of offers) {
      const { worker, freeSlots } = offer;
      if (!isEligible(worker, task)) continue;
      offer.freeSlots = isAllowed
        ? Math.min(freeSlots, credit.capacityFor(worker, task.type, atMs))
        : 0;
    }
  };
}

function hasSameRequirements(a: QueuedRequirements, b: QueuedRequirements): boolean {
  if (a.type !== b.type || a.queue !== b.queue || a.requires.length !== b.requires.length)
    return false;
  return a.requires.every((label, index) => label === b.requires[index]);
}

function assignmentOf(task: PendingTask): Assignment {
  return {
    taskId: task.id,
    likePrevious: undefined,
    type: task.type,
    queue: task.queue,
    priority: task.priority,
    sequence: task.sequence,
    attempt: task.attempts + 1,
    maxAttempts: task.maxAttempts,
    backoff: task.backoff,
    timeoutMs: task.timeoutMs,
    requires: [...task.requires],
    losses: task.losses,
    lapses: task.lapses,
    resumed: task.resumed,
    mutable: task.mutable,
    rollbackStatus: task.rollbackStatus,
    boundTo: task.boundTo,
    place: task.place,
    runAtMs: task.runAtMs,
    deadlineAtMs: task.deadlineAtMs,
    concurrencyKey: task.concurrencyKey,
    uses: task.uses,
    debounceKey: task.debounceKey,
    behindSlots: undefined,
    drained: undefined,
    batch: undefined,
  };
}
