// BullMQ's calls for a queue's schedulers, settings and metrics.
import type { JobsOptions, RepeatableOptions } from "bullmq";
import { fillWindow, limitTtlMs, removeWindow } from "../limiter.js";
import { readMetrics } from "../metrics.js";
import type { Work } from "../queue-calls.js";
import { isShared, readMeta, setPaused, writeMeta } from "../queue-settings.js";
import { upsertScheduler } from "../scheduler-upserts.js";
import * as schedulers from "../schedulers.js";
import { ConnectionCalls, type Result, sliceRange } from "./connection.js";

export abstract class QueueWideCalls extends ConnectionCalls {
  // Schedulers

  addJobScheduler(
    id: string,
    nextMillis: number,
    data: string,
    template: JobsOptions,
    repeat: RepeatableOptions,
    jobOptions: JobsOptions,
  ): Promise<[string, number]> {
    return this.calls.plan(`repeat:${id}`, "upsert", (queue) =>
      upsertScheduler(queue, {
        definition: { id, data, template, repeat },
        patternAtMs: nextMillis,
        jobOptions,
      }),
    );
  }

  updateJobSchedulerNextMillis(
    id: string,
    nextMillis: number,
    _data: string,
    jobOptions: JobsOptions,
    producerId = "",
  ): Promise<string | null> {
    const call = { jobId: `repeat:${id}`, kind: "advance", activeJobId: producerId };
    return this.calls.run({ mode: "plan", ...call }, (queue) => {
      const advance = (): Promise<string | null> =>
        schedulers.advanceScheduler(queue, id, nextMillis, jobOptions, producerId);
      return queue.held.get(producerId)?.retry(advance) ?? advance();
    });
  }

  /** Returns 0 if the scheduler existed. */
  async removeJobScheduler(id: string): Promise<number> {
    const remove: Work<boolean> = (queue) => schedulers.removeScheduler(queue, id);
    return Number(!(await this.calls.plan(`repeat:${id}`, "unschedule", remove)));
  }

  async getJobScheduler(id: string): Promise<[string[] | null, string | null]> {
    const scheduler = await this.#scheduler(id);
    if (scheduler === undefined) return [null, null];
    return [Object.entries(schedulers.fieldsOf(scheduler)).flat(), String(scheduler.nextAtMs)];
  }

  async isJobScheduler(id: string): Promise<boolean> {
    return (await this.#scheduler(id)) !== undefined;
  }

  async getJobSchedulerData(id: string): Promise<Record<string, string>> {
    const scheduler = await this.#scheduler(id);
    return scheduler === undefined ? {} : schedulers.fieldsOf(scheduler);
  }

  async getJobSchedulersRange(start: number, end: number, asc: boolean): Promise<string[]> {
    const all = await this.calls.read(undefined, schedulers.listSchedulers);
    return sliceRange(asc ? all : all.reverse(), start, end).flatMap(({ id, nextAtMs }) => [
      id,
      String(nextAtMs),
    ]);
  }

  getJobSchedulersCount(): Promise<number> {
    return this.calls.read(undefined, schedulers.countSchedulers);
  }

  // Settings and metrics

  pause(isPaused: boolean): Promise<void> {
    return this.calls.planAll((queue) => setPaused(queue, isPaused));
  }

  async isMaxed(): Promise<boolean> {
    return (await this.calls.read(undefined, (queue) => queue.status())).isMaxed;
  }

  /** Returns how many of the fields are new. */
  async setQueueMeta(values: Record<string, string | number | undefined>): Promise<number> {
    const fields = Object.keys(values);
    const write: Work<number> = (queue) => writeMeta(queue, values);
    return (
      fields.length - (await (isShared(fields) ? this.calls.planAll(write) : write(this.meshQueue)))
    );
  }

  removeQueueMetaFields(fields: string[]): Promise<number> {
    const values = Object.fromEntries(fields.map((field) => [field, undefined]));
    return this.calls.planAll((queue) => writeMeta(queue, values));
  }

  getQueueMeta(): Promise<Record<string, string>> {
    return this.calls.read(undefined, readMeta);
  }

  async getQueueMetaFields(fields: string[]): Promise<(string | null)[]> {
    const meta = await this.getQueueMeta();
    return fields.map((field) => meta[field] ?? null);
  }

  async getQueueMetaField(field: string): Promise<string | null> {
    return (await this.getQueueMeta())[field] ?? null;
  }

  async hasQueueMetaField(field: string): Promise<boolean> {
    return field in (await this.getQueueMeta());
  }

  setRateLimit(expireTimeMs: number): Promise<void> {
    return this.calls.run({ mode: "send" }, (queue) => fillWindow(queue, expireTimeMs));
  }

  getRateLimitTtl(maxJobs?: number): Promise<number> {
    return this.calls.read(undefined, (queue) => limitTtlMs(queue, maxJobs));
  }

  async removeRateLimitKey(): Promise<number> {
    return Number(await this.calls.run({ mode: "send" }, removeWindow));
  }

  getMetrics(type: "completed" | "failed", start = 0, end = -1): Result<"getMetrics"> {
    return this.calls.read(undefined, (queue) => readMetrics(queue, type, start, end));
  }

  async #scheduler(id: string): Promise<schedulers.Scheduler | undefined> {
    return (await this.calls.read(`repeat:${id}`, (queue) => schedulers.findScheduler(queue, id)))
      ?.value;
  }
}
