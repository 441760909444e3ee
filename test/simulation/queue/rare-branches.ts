// The branches of the leader that the fixed runs must reach. `npm run simulate:queue -- --coverage` prints their names.

/** Every branch of these files is required, including a new one, unless `OUT_OF_REACH` lists it. */
export const COVERED_FILES = [
  "job-numbers.ts",
  "transaction-predictor.ts",
  "transaction-queue.ts",
  "transactions.ts",
  "reserve.ts",
  "unnamed-writes.ts",
];

export const OUT_OF_REACH = [
  // A run is too small for these limits.
  "job-numbers.ts: Math.max(this.#byQueue.size, this.#byPrefix.size) >= MAX_TRACKED",
  "transaction-predictor.ts: this.#sessions.size >= MAX_SESSIONS",
  "transaction-queue.ts: entry.submissions + footprint.submissions > MAX_TASKS_PER_ENTRY",
  "transaction-queue.ts: !fits(call, entry)",
  "transactions.ts: this.#sessions.size > MAX_SESSIONS",
  "unnamed-writes.ts: !this.#smallKeys.has(queue) && this.#smallKeys.size >= SMALL_VARIABLES.queues",
  // The simulated mesh accepts every type.
  "transactions.ts: !acceptsUnknownType && !types.accepts(task.type, task.queue)",
];

/** In the other files: the branches that only a race or a fault reaches. */
export const RARE_BRANCHES = [
  "atomic-batches.ts: existing?.isKeyHolder === true",
  "atomic-batches.ts: keyRecords.some((one) => deduplicator.findRecent(one) !== undefined)",
  "atomic-batches.ts: lookup.keys === undefined",
  "atomic-batches.ts: watch !== undefined",
  "deadline-monitor.ts: index >= this.#recheckAtIndex",
  "deduplicator.ts: !isReadable || !(await progress.reached(index))",
  "deduplicator.ts: !storedIds.has(id) && !wasKnown.has(id)",
  "deduplicator.ts: dependencies === undefined",
  "deduplicator.ts: storedIds === undefined && joinsParent !== true && this.#mayPredateCache(taskId)",
  "dependency-resolver.ts: await this.#read((reader) => reader.isSettling())",
  "entry-proposer.ts: overdue.length > 0",
  "entry-proposer.ts: this.#closed || !this.#parts.speculativeState.recordFinish(finish)",
  "entry-proposer.ts: this.#closed || !this.#parts.speculativeState.recordRelease(release)",
  "operations.ts: known.refused",
  "redis-progress.ts: !backlog.isLoaded",
  "redis-progress.ts: transactions?.redisReached(redisIndex, proposer.lastIndex) === true",
  "redis-sync.ts: backoffMs > 0",
  "redis-sync.ts: damage[0] !== undefined",
  "redis-sync.ts: error instanceof AppliedIndexMismatch",
  "redis-sync.ts: error instanceof RestoreInterrupted",
  "redis-sync.ts: error.applied >= 0",
  "redis-sync.ts: found === 0 && this.#hadData && this.#applier.scrubber !== undefined",
  "redis-sync.ts: next < this.#log.firstIndex()",
  "running-attempts.ts: (this.#leaseRemainingMs(nodeId, nowMs) ?? 0) < 0",
  "running-attempts.ts: isPrefetched(running) && isInterrupted",
  "speculative-state.ts: change.running !== undefined && !this.#endingTaskIds.delete(change.taskId)",
  "speculative-state.ts: running !== undefined && !this.#endingTaskIds.has(id)",
  "step-recorder.ts: fence <= this.#parts.startIndex",
  "submission-responses.ts: stored === undefined && (existing.isStored || definitions.hasFinished(existing.id))",
  "submissions.ts: isRedisFailure(error)",
  "submissions.ts: proposer.isClosed && results.some(isInterrupted)",
];
