// `node --import taskmesh/bullmq/register` makes the mesh that the environment names BullMQ's default backend.
import { EventEmitter } from "node:events";
import {
  type BackendFactory,
  type QueueBaseOptions,
  RedisQueueBackend,
  setDefaultBackendFactory,
} from "bullmq";
import { parseHostPort } from "../../contract/input/host-port.js";
import { invalidField } from "../../rpc/calls/client-errors.js";
import { taskmeshBackend } from "./factory.js";
import { inheritedOptions } from "./sandbox.js";
import type { BackendOptions } from "./session.js";

/** An empty variable counts as not set. */
function variable(name: string): string | undefined {
  return process.env[name]?.trim() || undefined;
}

function readOptions(): BackendOptions {
  const text = variable("TASKMESH_NODES");
  // A sandbox inherits the flag, even if it has an environment of its own.
  const inherited = text === undefined ? inheritedOptions() : undefined;
  if (inherited !== undefined) return inherited;
  const nodes = text?.match(/[^\s,]+/g) ?? [];
  if (nodes.length === 0 || nodes.some((node) => parseHostPort(node) === undefined)) {
    const rule = 'must be host:port of one or more nodes, such as "10.0.0.1:50051,10.0.0.2:50051"';
    throw invalidField("TASKMESH_NODES", `${rule}; it is ${text ?? "not set"}`);
  }
  const file = variable("TASKMESH_TOKEN_FILE");
  const token = variable("TASKMESH_TOKEN") ?? (file === undefined ? undefined : { file });
  const insecure = /^(true|1|yes|on)$/i.test(variable("TASKMESH_TLS_INSECURE") ?? "");
  return { nodes, token, insecure, tls: variable("TASKMESH_TLS_FOLDER") };
}

/** A queue, worker, listener or flow producer, during its constructor. */
interface BullmqObject {
  readonly name?: string;
  readonly opts: QueueBaseOptions;
  readonly hasBlockingConnection?: boolean;
}

/**
 * A bundle or a second installation has its own copy of BullMQ, with a default that no import reaches. The copies share
 * only their base class, so this replaces a Redis backend at the moment that an object of such a copy stores it.
 */
function switchOtherCopies(factory: BackendFactory): void {
  Object.defineProperty(EventEmitter.prototype, "backend", {
    configurable: true,
    set(this: BullmqObject, backend: unknown) {
      let value = backend;
      if (isRedisOfOtherCopy(backend)) {
        backend.on("error", () => undefined);
        backend.close(true).catch(() => undefined);
        value = factory(this.name ?? "", this.opts, {
          blocking: this.hasBlockingConnection === true,
          withBlockingConnection: "getNextJob" in this,
        });
      }
      Object.defineProperty(this, "backend", {
        value,
        writable: true,
        enumerable: true,
        configurable: true,
      });
    },
  });
}

/** This copy creates a Redis backend only if the application asks for one. */
function isRedisOfOtherCopy(backend: unknown): backend is RedisQueueBackend {
  return (
    backend instanceof EventEmitter &&
    "moveToFinishedArgs" in backend &&
    !(backend instanceof RedisQueueBackend)
  );
}

let created: BackendFactory | undefined;
/** A framework's build step loads the application without its environment, so that is read on first use. */
const lazyFactory: BackendFactory = (...args) =>
  (created ??= taskmeshBackend(readOptions()))(...args);
setDefaultBackendFactory(lazyFactory);
switchOtherCopies(lazyFactory);
