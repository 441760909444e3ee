// A worker whose orders stop: the payment provider never responds, so a rollback cannot know whether to refund.
import { once } from "node:events";
import { createWorker, type Worker, workflow } from "taskmesh/worker";
import { SUPPORTED_VERSION } from "../../src/queue/state/mesh-version.js";
import type { MeshHttp, TaskView } from "./mesh-http.js";
import { waitFor } from "./wait-for.js";

export class StoppingOrders {
  readonly effects: string[] = [];
  readonly chargeKeys: string[] = [];
  readonly #http: MeshHttp;
  readonly #worker: Worker;

  private constructor(http: MeshHttp, nodes: string) {
    this.#http = http;
    const order = workflow(async (_, ctx) => {
      await ctx.step("reserve", () => this.effects.push("reserve"), {
        undo: () => this.effects.push("release"),
      });
      await ctx.step(
        "charge",
        async ({ signal, idempotencyKey }) => {
          this.chargeKeys.push(idempotencyKey);
          await once(signal, "abort");
          throw signal.reason;
        },
        { timeoutMs: 50, undo: (payment) => this.effects.push(`refund ${String(payment)}`) },
      );
    });
    const checkout = workflow((_, ctx) => ctx.invoke("order", null, { maxAttempts: 1 }));
    this.#worker = createWorker({ nodes, stopOnSignals: false, handlers: { order, checkout } });
  }

  static async start(http: MeshHttp, nodes: string): Promise<StoppingOrders> {
    await waitFor("the mesh has journals", () => http.supportsVersion(SUPPORTED_VERSION));
    const orders = new StoppingOrders(http, nodes);
    await orders.#worker.start();
    return orders;
  }

  /** A checkout invokes an order, and stops with it. */
  async run(type: "order" | "checkout"): Promise<TaskView> {
    const { id } = await this.#http.submit({ type, maxAttempts: 1 });
    return this.#http.waitUntilFinished(id);
  }

  stop(): Promise<void> {
    return this.#worker.stop();
  }
}
