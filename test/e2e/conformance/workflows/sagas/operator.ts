// An operator who follows the remedy in a task's error, and resolves steps truthfully from the provider's records.
import { RefusedError, type Task } from "taskmesh/client";
import type { Prng } from "../../../../simulation/raft/prng.js";
import { DEPLOY } from "../case.js";
import { programOf, type Run } from "../run.js";
import type { Order } from "./orders.js";

const UNDO_PREFIX = "undo:";

export class Operator {
  /** A retry from a step repeats the steps that no rollback undoes. */
  hasRestarted = false;
  #hasFix: boolean;
  readonly #retried = new Set<string>();

  constructor(
    readonly run: Run,
    order: Order,
    readonly random: Prng,
  ) {
    this.#hasFix = order.deployIsFix;
  }

  /** The task that has stopped, rather than the ancestors that it has stopped. */
  async originOfStop(root: Task): Promise<Task> {
    const descendants = root.children === null ? [] : await this.run.descendants();
    return descendants.findLast(({ stopped }) => stopped) ?? root;
  }

  /** The first remedy for a step can be a retry. The next is a verdict. */
  async continueStopped({ id, error }: Task): Promise<Task> {
    const { client, provider } = this.run;
    const step = /taskmesh resolve \w+ '([^']+)'/.exec(error?.message ?? "")?.[1];
    const isFirstStop = !this.#retried.has(`${id} ${step}`);
    this.#retried.add(`${id} ${step}`);
    if (this.#hasFix && !/undo|taken effect|is final/.test(error?.message ?? "")) {
      this.#hasFix = false;
      await this.run.perform([DEPLOY]);
      return client.retry(id);
    }
    if (step === undefined || (isFirstStop && this.random.chance(0.4))) return client.retry(id);
    const receipt = provider.receiptOf(await this.#actionOf(step.replace(UNDO_PREFIX, "")));
    if (!step.startsWith(UNDO_PREFIX))
      return client.resolve(id, { step, done: receipt !== undefined, value: receipt });
    if (receipt !== undefined) provider.reverseByHand(receipt);
    return client.resolve(id, { step, done: true });
  }

  /** @param isUndone nothing of the trade is in effect, so that it is safe to start from the top */
  async retryFailed(isUndone: boolean): Promise<void> {
    const { client, id } = this.run;
    if (isUndone && this.random.chance(0.2)) return this.#retryFrom("quote");
    try {
      await client.retry(id, { failed: this.random.chance(0.3) });
    } catch (error) {
      const step =
        error instanceof RefusedError && /--from-step '?([\w:./#-]*\w)/.exec(error.message)?.[1];
      if (!step) throw error;
      await this.#retryFrom(step);
    }
  }

  async #retryFrom(fromStep: string): Promise<void> {
    this.hasRestarted = true;
    await this.run.client.retry(this.run.id, { fromStep });
  }

  async #actionOf(step: string): Promise<string> {
    const [, childId] = /^child:.*:(\w+)$/.exec(step) ?? [];
    if (childId !== undefined) return programOf(await this.run.client.get(childId));
    return step === "bill" ? "charge" : step.replace(/^stock\/(\w+)\/reserve$/, "reserve $1");
  }
}
