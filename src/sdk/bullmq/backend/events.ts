// BullMQ's calls that publish and read events.
import type { QueueEventsOptions } from "bullmq";
import { EventReader } from "../event-reader.js";
import { openingOf } from "../opening.js";
import type { Result } from "./connection.js";
import { JobChangeCalls } from "./job-changes.js";

export abstract class EventCalls extends JobChangeCalls {
  #events: EventReader | undefined;

  override waitUntilReady(): Promise<void> {
    if (this.role !== "events" || this.closing !== undefined) return super.waitUntilReady();
    const { session } = this.meshQueue;
    return this.#events?.ready ?? this.patiently(() => session.ready()).catch(this.emitError);
  }

  /** `QueueEvents` calls this when it starts to run, so its events start at this point. */
  setName(name: string): Promise<void> {
    if (this.role !== "events" || this.closing !== undefined) return Promise.resolve();
    const { lastEventId } = this.options as QueueEventsOptions;
    const check = async (): Promise<void> => openingOf(this.meshQueue, this.calls.redis).confirm();
    const confirm = (): Promise<void> => this.patiently(check, this.emitError);
    this.#events ??= new EventReader(this.meshQueue, lastEventId, confirm, this.emitError);
    this.meshQueue.listeners.set(this.#events, name);
    return Promise.resolve();
  }

  /**
   * Returns an empty ID. The mesh assigns the real one when it commits the event, and BullMQ does not use the
   * return value.
   */
  async publishEvent(fields: Record<string, string | number>): Promise<string> {
    const event = Object.fromEntries(
      Object.entries(fields).map(([name, value]) => [name, String(value)]),
    );
    await this.calls.run({ mode: "send" }, (queue) => queue.transact([queue.publish(event)]));
    return "";
  }

  async readEvents(): Result<"readEvents"> {
    const entries = (await this.#events?.read()) ?? [];
    return entries.length === 0 ? null : [["events", entries]];
  }

  /** All queues share one stream, which the mesh trims itself. */
  trimEvents(): Promise<number> {
    return Promise.resolve(0);
  }

  protected override finishCalls(): Promise<void> {
    if (this.#events !== undefined) this.meshQueue.listeners.delete(this.#events);
    this.#events?.close();
    return super.finishCalls();
  }
}
