// A NestJS application that uses the queues, flows, processors and listeners of @nestjs/bullmq.
import {
  BullModule,
  InjectFlowProducer,
  InjectQueue,
  OnQueueEvent,
  OnWorkerEvent,
  Processor,
  QueueEventsHost,
  QueueEventsListener,
  WorkerHost,
} from "@nestjs/bullmq";
import { Injectable, Module } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import type { FlowProducer } from "bullmq";
import { waitFor } from "../../../support/wait-for.js";
import { type TestJob, type TestQueue, waitForCounts, viewOf } from "./application.js";
import type { Program } from "./program.js";

const QUEUE = "{invoices}";

@Injectable()
class Billing {
  constructor(
    @InjectQueue(QUEUE) readonly queue: TestQueue,
    @InjectFlowProducer("billing") readonly flows: FlowProducer,
  ) {}

  async bill(): Promise<void> {
    await this.queue.add("render", {}, { jobId: "flaky" });
    const children = [{ name: "render", queueName: QUEUE, opts: { jobId: "pdf" } }];
    await this.flows.add({ name: "send", queueName: QUEUE, opts: { jobId: "mail" }, children });
  }
}

@Processor(QUEUE, { concurrency: 2 })
class InvoiceProcessor extends WorkerHost {
  readonly seen: string[] = [];

  async process(job: TestJob): Promise<unknown> {
    if (job.id === "flaky" && job.attemptsMade === 0) throw new Error("out of memory");
    return job.name === "send" ? Object.values(await job.getChildrenValues()) : `${job.id}.pdf`;
  }

  @OnWorkerEvent("completed")
  onCompleted({ id }: TestJob): void {
    this.seen.push(`completed ${id}`);
  }

  @OnWorkerEvent("failed")
  onFailed({ id }: TestJob, error: Error): void {
    this.seen.push(`failed ${id}: ${error.message}`);
  }
}

@QueueEventsListener(QUEUE)
class InvoiceListener extends QueueEventsHost {
  readonly results: Record<string, unknown> = {};
  isListening = false;

  @OnQueueEvent("cleaned")
  onCleaned(): void {
    this.isListening = true;
  }

  @OnQueueEvent("completed")
  onCompleted({ jobId, returnvalue }: { jobId: string; returnvalue: unknown }): void {
    this.results[jobId] = returnvalue;
  }
}

export const NESTJS_PROGRAM: Program = {
  title: "a NestJS application runs its processors and listeners",
  async run({ connection }) {
    @Module({
      imports: [
        BullModule.forRoot({ connection, defaultJobOptions: { attempts: 2, backoff: 20 } }),
        BullModule.registerQueue({ name: QUEUE }),
        BullModule.registerFlowProducer({ name: "billing" }),
      ],
      providers: [Billing, InvoiceProcessor, InvoiceListener],
    })
    class BillingModule {}

    const nest = await NestFactory.createApplicationContext(BillingModule, {
      logger: false,
      abortOnError: false,
    });
    try {
      const [billing, listener] = [nest.get(Billing), nest.get(InvoiceListener)];
      const { seen } = nest.get(InvoiceProcessor);
      await waitFor("the listener is listening", async () => {
        await billing.queue.clean(0, 1, "failed");
        return listener.isListening;
      });
      await billing.bill();
      await waitForCounts(billing.queue, { completed: 3 });
      await waitFor(
        "every event has arrived",
        () => Object.keys(listener.results).length === 3 && seen.length === 4,
      );
      return {
        seen: seen.toSorted(),
        results: listener.results,
        flaky: await viewOf(billing.queue, "flaky"),
      };
    } finally {
      await nest.close();
    }
  },
  expected: {
    seen: ["completed flaky", "completed mail", "completed pdf", "failed flaky: out of memory"],
    results: { flaky: "flaky.pdf", pdf: "pdf.pdf", mail: ["pdf.pdf"] },
  },
};
