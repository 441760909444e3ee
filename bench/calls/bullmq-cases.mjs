// The public calls of BullMQ that reach its backend.
import { FlowProducer, Job, Queue, QueueEvents, Worker } from "bullmq";
import {
  activeJob,
  activeParent,
  addJobs,
  attempts,
  DATA,
  deduplicatedJob,
  delayedJob,
  emptyQueue,
  failedJob,
  flowIn,
  HOUR_MS,
  jobWith,
  loggedJob,
  newFlow,
  newScheduler,
  opened,
  OPTIONS,
  queueOf,
  servedQueue,
  succeed,
  TOKEN,
  waitingJob,
  watchedQueue,
  workerWith,
} from "./bullmq-fixture.mjs";
import { given, newName, times } from "./serve.mjs";

/** @typedef {import("./serve.mjs").Cases<import("./bullmq-fixture.mjs").Fixture>} Cases */

const YEARLY = { pattern: "0 0 1 1 *" };
const ERROR = new Error("failed");
const ATTEMPTS = 40;

/** @type {Cases} */
export const SIZED = {
  "Queue.add": waitingJob,
  "Queue.add, delayed": delayedJob,
  "Queue.add, prioritized": jobWith({ priority: 3 }),
  "Queue.add, lifo": jobWith({ lifo: true }),
  "Queue.add, new jobId": (f) => jobWith({ jobId: newName() })(f),
  "Queue.add, duplicate jobId": jobWith({ jobId: "known" }),
  "Queue.add, new deduplication ID": deduplicatedJob,
  "Queue.add, duplicate deduplication ID": jobWith({ deduplication: { id: "known" } }),
  "Queue.addBulk, 20 jobs": (f) => addJobs(f.queue, 20),
  "Queue.addJobLog": given(waitingJob, (job, f) => f.queue.addJobLog(job.id ?? "", "line")),
  "Queue.updateJobProgress": (f) => f.queue.updateJobProgress("known", 50),
  "Queue.remove": given(waitingJob, (job, f) => f.queue.remove(job.id ?? "")),
  "Queue.pause and resume": (f) => f.queue.pause().then(() => f.queue.resume()),
  "Queue.isPaused": (f) => f.queue.isPaused(),
  "Queue.isMaxed": (f) => f.queue.isMaxed(),
  "Queue.getMeta": (f) => f.queue.getMeta(),
  "Queue.getVersion": (f) => f.queue.getVersion(),

  "Queue.getJob": (f) => f.queue.getJob("known"),
  "Queue.getJobState": (f) => f.queue.getJobState("known"),
  "Queue.getJobLogs": (f) => f.queue.getJobLogs("known"),
  "Queue.getDependencies": (f) => f.queue.getDependencies(f.parent.id ?? "", "pending", 0, 9),
  "Queue.getJobs": (f) => f.queue.getJobs(["waiting", "delayed", "completed", "failed"], 0, 9),
  "Queue.getRanges": (f) => f.queue.getRanges(["waiting"], 0, 9),
  "Queue.getWaiting": (f) => f.queue.getWaiting(0, 9),
  "Queue.getWaiting, middle page": (f) => f.queue.getWaiting(f.jobs / 4, f.jobs / 4 + 9),
  "Queue.getWaitingChildren": (f) => f.queue.getWaitingChildren(0, 9),
  "Queue.getActive": given(activeJob, (_, f) => f.queue.getActive(0, 9)),
  "Queue.getDelayed": (f) => f.queue.getDelayed(0, 9),
  "Queue.getPrioritized": (f) => f.queue.getPrioritized(0, 9),
  "Queue.getCompleted": (f) => f.queue.getCompleted(0, 9),
  "Queue.getFailed": (f) => f.queue.getFailed(0, 9),

  "Queue.count": (f) => f.queue.count(),
  "Queue.getJobCounts": (f) => f.queue.getJobCounts(),
  "Queue.getJobCountByTypes": (f) => f.queue.getJobCountByTypes("waiting", "active"),
  "Queue.getCountsPerPriority": (f) => f.queue.getCountsPerPriority([0, 3, 5]),
  "Queue.getWaitingCount": (f) => f.queue.getWaitingCount(),
  "Queue.getWaitingChildrenCount": (f) => f.queue.getWaitingChildrenCount(),
  "Queue.getActiveCount": (f) => f.queue.getActiveCount(),
  "Queue.getDelayedCount": (f) => f.queue.getDelayedCount(),
  "Queue.getPrioritizedCount": (f) => f.queue.getPrioritizedCount(),
  "Queue.getCompletedCount": (f) => f.queue.getCompletedCount(),
  "Queue.getFailedCount": (f) => f.queue.getFailedCount(),
  "Queue.recordJobCountsMetric": (f) => f.queue.recordJobCountsMetric(),
  "Queue.exportPrometheusMetrics": (f) => f.queue.exportPrometheusMetrics(),
  "Queue.getMetrics": (f) => f.queue.getMetrics("completed"),
  "Queue.getWorkers": (f) => f.queue.getWorkers(),
  "Queue.getWorkersCount": (f) => f.queue.getWorkersCount(),
  "Queue.getQueueEvents": (f) => f.queue.getQueueEvents(),

  "Queue.setGlobalConcurrency": (f) => f.queue.setGlobalConcurrency(1_000),
  "Queue.getGlobalConcurrency": (f) => f.queue.getGlobalConcurrency(),
  "Queue.removeGlobalConcurrency": (f) => f.queue.removeGlobalConcurrency(),
  "Queue.setGlobalRateLimit": (f) => f.queue.setGlobalRateLimit(100_000, 1_000),
  "Queue.getGlobalRateLimit": (f) => f.queue.getGlobalRateLimit(),
  "Queue.removeGlobalRateLimit": (f) => f.queue.removeGlobalRateLimit(),
  "Queue.rateLimit": (f) => f.queue.rateLimit(1),
  "Queue.getRateLimitTtl": (f) => f.queue.getRateLimitTtl(),
  "Queue.removeRateLimitKey": (f) => f.queue.removeRateLimitKey(),
  "Queue.getDeduplicationJobId": (f) => f.queue.getDeduplicationJobId("known"),
  "Queue.removeDeduplicationKey": given(deduplicatedJob, (job, f) =>
    f.queue.removeDeduplicationKey(job.deduplicationId ?? ""),
  ),

  "Queue.upsertJobScheduler, new": newScheduler,
  "Queue.upsertJobScheduler, existing": (f) => f.queue.upsertJobScheduler("known", YEARLY),
  "Queue.getJobScheduler": (f) => f.queue.getJobScheduler("known"),
  "Queue.getJobSchedulers": (f) => f.queue.getJobSchedulers(0, 9),
  "Queue.getJobSchedulersCount": (f) => f.queue.getJobSchedulersCount(),
  "Queue.removeJobScheduler": given(newScheduler, (id, f) => f.queue.removeJobScheduler(id)),
  "Queue.trimEvents": (f) => f.queue.trimEvents(10_000),
  "Queue.removeDeprecatedPriorityKey": (f) => f.queue.removeDeprecatedPriorityKey(),
  "Queue.removeOrphanedJobs": (f) => f.queue.removeOrphanedJobs(),

  "Job.create": (f) => Job.create(f.queue, "job", DATA),
  "Job.fromId": (f) => Job.fromId(f.queue, "known"),
  "Job.updateData": (f) => f.job.updateData({ to: newName() }),
  "Job.updateProgress": given(activeJob, (job) => job.updateProgress(50)),
  "Job.log": given(activeJob, (job) => job.log("line")),
  "Job.clearLogs": given(loggedJob, (job) => job.clearLogs()),
  "Job.changePriority": given(waitingJob, (job) => job.changePriority({ priority: 3 })),
  "Job.changeDelay": given(delayedJob, (job) => job.changeDelay(2 * HOUR_MS)),
  "Job.promote": given(delayedJob, (job) => job.promote()),
  "Job.retry": given(failedJob, (job) => job.retry()),
  "Job.remove": given(waitingJob, (job) => job.remove()),
  "Job.remove, with children": given(newFlow, ({ job }) => job.remove()),
  "Job.removeDeduplicationKey": given(deduplicatedJob, (job) => job.removeDeduplicationKey()),
  "Job.getState": (f) => f.job.getState(),
  "Job.isWaiting": (f) => f.job.isWaiting(),
  "Job.isWaitingChildren": (f) => f.job.isWaitingChildren(),
  "Job.isActive": (f) => f.job.isActive(),
  "Job.isDelayed": (f) => f.job.isDelayed(),
  "Job.isCompleted": (f) => f.job.isCompleted(),
  "Job.isFailed": (f) => f.job.isFailed(),
  "Job.getChildrenValues": (f) => f.parent.getChildrenValues(),
  "Job.getIgnoredChildrenFailures": (f) => f.parent.getIgnoredChildrenFailures(),
  "Job.getFailedChildrenValues": (f) => f.parent.getFailedChildrenValues(),
  "Job.getDependencies": (f) => f.parent.getDependencies(),
  "Job.getDependenciesCount": (f) => f.parent.getDependenciesCount(),
  "Job.removeChildDependency": given(newFlow, (flow) =>
    flow.children?.[0]?.job.removeChildDependency(),
  ),
  "Job.removeUnprocessedChildren": given(newFlow, ({ job }) => job.removeUnprocessedChildren()),
  "Job.extendLock": given(activeJob, (job) => job.extendLock(TOKEN, HOUR_MS)),
  "Job.moveToCompleted": given(activeJob, (job) => job.moveToCompleted(1, TOKEN, false)),
  "Job.moveToFailed": given(activeJob, (job) => job.moveToFailed(ERROR, TOKEN, false)),
  "Job.moveToWait": given(activeJob, (job) => job.moveToWait(TOKEN)),
  "Job.moveToDelayed": given(activeJob, (job) => job.moveToDelayed(Date.now() + HOUR_MS, TOKEN)),
  "Job.moveToWaitingChildren": given(activeParent, (job) => job.moveToWaitingChildren(TOKEN)),

  "Worker.getNextJob": given(waitingJob, (_, f) => f.manual.getNextJob(TOKEN)),
  "Worker.extendJobLocks": given(activeJob, (job, f) =>
    f.manual.extendJobLocks([job.id ?? ""], [TOKEN], HOUR_MS),
  ),
  "FlowProducer.add": newFlow,
  "FlowProducer.addBulk, 4 flows": (f) => f.flows.addBulk(times(4, () => flowIn(f.queue))),
  "FlowProducer.getFlow": (f) =>
    f.flows.getFlow({ id: f.parent.id ?? "", queueName: f.queue.name }),

  "Queue.retryJobs": given(queueOf("failed"), (queue) => queue.retryJobs()),
  "Queue.promoteJobs": given(queueOf("delayed"), (queue) => queue.promoteJobs()),
  "Queue.clean": given(queueOf("completed"), (queue) => queue.clean(0, 0, "completed")),
  "Queue.drain": given(queueOf("waiting"), (queue) => queue.drain()),
  "Queue.obliterate": given(queueOf("waiting"), (queue) => queue.obliterate()),
};

/** @type {Cases} */
export const UNSIZED = {
  "one submission": (f) => f.other.add("job", DATA),
  "Queue.obliterate, empty": given(emptyQueue, (queue) => queue.obliterate()),
  "new Queue, add and obliterate": useNewQueue,
  "new Queue and close": () => openAndClose(new Queue(newName(), OPTIONS)),
  "new QueueEvents and close": () => openAndClose(new QueueEvents(newName(), OPTIONS)),
  "new FlowProducer and close": () => openAndClose(new FlowProducer(OPTIONS)),
  "new Worker, one job and close": given(queueWithOneJob, useNewWorker),
  "Worker.close, idle": given(servedQueue, ({ worker }) => worker.close()),
  "Worker.pause and resume": given(servedQueue, ({ worker }) =>
    worker.pause().then(() => worker.resume()),
  ),
  "Worker, from add to completed": given(servedQueue, ({ queue, worker }) =>
    Promise.all([attempts(worker, 1), queue.add("job", DATA)]),
  ),
  "Worker.run, 40 first attempts": given(workerWith(ATTEMPTS, succeed), runAttempts),
  "Worker.run, 40 attempts with retries": given(
    workerWith(ATTEMPTS / 4, succeedLast, { attempts: 4 }),
    runAttempts,
  ),
  "Job.waitUntilFinished, with its add": given(watchedQueue, async ({ queue, events }) =>
    (await queue.add("job", DATA)).waitUntilFinished(events),
  ),
  "QueueEventsProducer.publishEvent": given(watchedQueue, ({ producer }) =>
    producer.publishEvent({ eventName: "custom" }),
  ),
};

/** @param {{ waitUntilReady(): Promise<unknown>, close(): Promise<void> }} resource */
async function openAndClose(resource) {
  await resource.waitUntilReady();
  await resource.close();
}

async function useNewQueue() {
  const queue = await opened(new Queue(newName(), OPTIONS));
  await queue.add("job", DATA);
  await queue.obliterate();
}

async function queueWithOneJob() {
  const queue = await emptyQueue();
  await queue.add("job", DATA);
  return queue;
}

/** @param {Queue} queue */
async function useNewWorker({ name }) {
  const worker = new Worker(name, succeed, OPTIONS);
  await attempts(worker, 1);
  await worker.close();
}

/** @param {Worker} worker */
function runAttempts(worker) {
  return Promise.race([attempts(worker, ATTEMPTS), worker.run()]);
}

/** @param {Job} job */
function succeedLast({ attemptsMade, opts }) {
  return attemptsMade + 1 === opts.attempts ? Promise.resolve(1) : Promise.reject(ERROR);
}
