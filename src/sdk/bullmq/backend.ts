// BullMQ's backend interface. BullMQ needs one object, so each file in backend/ extends it with one group of calls. Each
// call adapts BullMQ's arguments and results to one module of this folder.
import type { IQueueBackend } from "bullmq";
import { WorkerCalls } from "./backend/worker.js";

export class TaskmeshBackend extends WorkerCalls implements IQueueBackend {
  forQueue(queueName: string, prefix: string = this.meshQueue.prefix): IQueueBackend {
    return new TaskmeshBackend(this.meshQueue.sibling(queueName, prefix), this.options, "sibling");
  }
}
