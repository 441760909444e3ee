// Imports jobs as tasks for taskmesh handlers, and job schedulers as schedules.
import { BUILTIN_TYPE_NAMES } from "../../contract/input/identifiers.js";
import { type JsonObject, textOf } from "../../tooling/gateway-client.js";
import { type LeftBehind, taskOfJob, type TranslationOptions } from "./bullmq-job.js";
import { scheduleOfScheduler } from "./bullmq-scheduler.js";
import type { BullJob, BullScheduler } from "../redis/bullmq-source.js";
import type { Destination } from "./destination.js";
import type { Imported, ImportedScheduler, Outcome, Target } from "./target.js";

export class TaskTarget implements Target {
  readonly #destination: Destination;
  readonly #translation: TranslationOptions;
  readonly #timezone: string | undefined;
  readonly #unwarnedTypes: Set<string> = new Set(BUILTIN_TYPE_NAMES);

  constructor(
    destination: Destination,
    translation: TranslationOptions,
    timezone: string | undefined,
    readonly warn: (line: string) => void,
  ) {
    this.#destination = destination;
    this.#translation = translation;
    this.#timezone = timezone;
  }

  async importJobs(jobs: readonly BullJob[]): Promise<ReadonlyMap<BullJob, Outcome>> {
    const outcomes = new Map<BullJob, Outcome>();
    const drafts = jobs.flatMap((job) => {
      const draft = taskOfJob(job, this.#translation);
      if (draft.kind === "task") return [{ job, ...draft }];
      outcomes.set(job, draft);
      return [];
    });
    for (const { body } of drafts) this.#warnIfBuiltin(body);
    const receipts = await this.#destination.submit(drafts.map(({ body }) => body));
    for (const [at, { job, losses }] of drafts.entries()) {
      const receipt = receipts[at];
      if (receipt !== undefined)
        outcomes.set(job, receipt.kind === "left" ? receipt : { kind: "imported", losses });
    }
    return outcomes;
  }

  async importScheduler(scheduler: BullScheduler): Promise<ImportedScheduler | LeftBehind> {
    const draft = scheduleOfScheduler(scheduler, this.#translation, this.#timezone);
    if (draft.kind === "left") return draft;
    this.#warnIfBuiltin(draft.body.task);
    const receipt = await this.#destination.schedule(draft);
    if (receipt.kind === "left") return receipt;
    const imported: Imported = { kind: "imported", losses: draft.losses };
    // A schedule fires from its `startAt`, or else from just after its creation.
    const startAt = receipt.startAt ?? draft.body.startAt;
    const firesFromMs = startAt === undefined ? receipt.createdAtMs + 1 : Date.parse(startAt);
    if (draft.nextTask === undefined || draft.nextAtMs >= firesFromMs)
      return { ...imported, nextJob: undefined };
    const [next] = await this.#destination.submit([draft.nextTask.body]);
    return { ...imported, nextJob: next?.kind === "left" ? next : imported };
  }

  /** The gateway lists a node's types, but not whether their handlers are built in. */
  #warnIfBuiltin(task: JsonObject): void {
    const type = textOf(task["type"]);
    if (!this.#unwarnedTypes.delete(type)) return;
    this.warn(
      `"${type}" is a built-in type: an example handler will run these jobs unless your own handler for it has connected before; --type chooses another type`,
    );
  }
}
