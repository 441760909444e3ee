// Reaches every copy of BullMQ in the process. A bundle or a second installation has its own copy, which no import
// finds. The copies share only their base class, so this observes the fields that their constructors assign.
import { EventEmitter } from "node:events";
import type * as Bullmq from "bullmq";

/** A queue, worker, listener or flow producer, during its constructor. */
export interface BullmqObject extends EventEmitter {
  /** Undefined in a flow producer. */
  readonly name?: string;
  readonly opts: Bullmq.QueueBaseOptions;
  readonly hasBlockingConnection?: boolean;
}

/** Returns the value to store. Any emitter in the process can have a field of the same name. */
type Interceptor = (object: BullmqObject, value: unknown) => unknown;

/** Global, because a process can also have several copies of this module. */
const INTERCEPTORS = Symbol.for("taskmesh.bullmq.interceptors");

/** Calls `intercept` when an emitter first assigns `field`. It replaces an earlier one with the same purpose. */
export function interceptField(field: string, purpose: string, intercept: Interceptor): void {
  const scope = globalThis as { [INTERCEPTORS]?: Record<string, Map<string, Interceptor>> };
  const interceptors = ((scope[INTERCEPTORS] ??= {})[field] ??= new Map<string, Interceptor>());
  interceptors.set(purpose, intercept);
  Object.defineProperty(EventEmitter.prototype, field, {
    configurable: true,
    set(this: BullmqObject, assigned: unknown) {
      let value = assigned;
      for (const one of interceptors.values()) value = one(this, value);
      Object.defineProperty(this, field, {
        value,
        writable: true,
        enumerable: true,
        configurable: true,
      });
    },
  });
}

export function isBackend(value: unknown): value is Bullmq.IQueueBackend {
  return value instanceof EventEmitter && "addJobScheduler" in value && "forQueue" in value;
}

export function isRedisBackend(value: unknown): value is Bullmq.RedisQueueBackend {
  return isBackend(value) && "moveToFinishedArgs" in value;
}

/** The copy that is installed next to this package. Undefined if there is none, or if it is older than 6. */
export function installedBullmq(): typeof Bullmq | undefined {
  try {
    // Bundlers treat only this form as optional.
    const bullmq = require("bullmq") as typeof Bullmq;
    return Object.hasOwn(bullmq, "setDefaultBackendFactory") ? bullmq : undefined;
  } catch (error) {
    if (/^Cannot find (module|package) 'bullmq'/.test((error as Error).message)) return undefined;
    throw error;
  }
}

/** The Redis backend of the installed copy. */
export const createRedisBackend: Bullmq.BackendFactory<Bullmq.RedisQueueBackend> = (...args) => {
  const bullmq = installedBullmq();
  if (bullmq === undefined)
    throw new Error("taskmesh needs BullMQ 6 to connect to Redis: install it next to taskmesh");
  return bullmq.createRedisBackend(...args);
};

/** Passes an error on to the BullMQ object that owns the backend. */
export function emitError(backend: Bullmq.IQueueBackend, error: Error): void {
  if (backend instanceof EventEmitter) backend.emit("error", error);
}
