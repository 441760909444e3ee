// Combines the step writes of a worker's tasks into few calls, and so into few log entries.
import type { RequestOf, ResponseOf } from "../../contract/operations.js";
import type { StepWrite } from "../../gen/mesh/v1/steps.js";
import { present } from "../../rpc/calls/answers.js";
import { MAX_BATCH_BYTES, MAX_BATCH_ITEMS } from "../../rpc/calls/fixed-bounds.js";
import { MeshRefusal } from "../../rpc/calls/mesh-refusal.js";

const MAX_CALLS_IN_FLIGHT = 2;

type SendSteps = (request: RequestOf<"recordSteps">) => Promise<ResponseOf<"recordSteps">>;

interface QueuedWrite {
  readonly step: StepWrite;
  readonly resolve: () => void;
  readonly reject: (error: unknown) => void;
}

export class StepBatcher {
  readonly #send: SendSteps;
  readonly #queue: QueuedWrite[] = [];
  #callsInFlight = 0;
  #isScheduled = false;

  constructor(send: SendSteps) {
    this.#send = send;
  }

  /** Resolves once the step is durable. Rejects with its own problem, or with that of the whole call. */
  write(step: StepWrite): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#queue.push({ step, resolve, reject });
      this.#schedule();
    });
  }

  #schedule(): void {
    if (this.#isScheduled || this.#queue.length === 0) return;
    this.#isScheduled = true;
    setImmediate(() => {
      this.#isScheduled = false;
      while (this.#queue.length > 0 && this.#callsInFlight < MAX_CALLS_IN_FLIGHT)
        void this.#call(this.#takeBatch());
    });
  }

  #takeBatch(): QueuedWrite[] {
    let count = 0;
    let bytes = 0;
    for (const { step } of this.#queue) {
      bytes += Buffer.byteLength(step.value);
      if (count === MAX_BATCH_ITEMS || (count > 0 && bytes > MAX_BATCH_BYTES)) break;
      count += 1;
    }
    return this.#queue.splice(0, count);
  }

  async #call(batch: readonly QueuedWrite[]): Promise<void> {
    this.#callsInFlight += 1;
    try {
      const { rejected } = await this.#send({ steps: batch.map(({ step }) => step), queues: [] });
      for (const { position, problem } of rejected)
        batch[position]?.reject(new MeshRefusal(present(problem)));
      for (const write of batch) write.resolve();
    } catch (error) {
      for (const write of batch) write.reject(error);
    } finally {
      this.#callsInFlight -= 1;
      this.#schedule();
    }
  }
}
