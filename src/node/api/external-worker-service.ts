// mesh.v1.ExternalWorkerService: each external worker's stream as one connection, for whoever relays
// between it and the leader.
import type { ServerDuplexStream } from "@grpc/grpc-js";
import type { Reach } from "../../security/access/grants.js";
import type { ToWorker, FromWorker } from "../../contract/worker-protocol.js";
import {
  type ExternalWorkerHello,
  type ExternalWorkerServiceServer,
  ExternalWorkerServiceService,
  type WorkRequest,
  type WorkResponse,
} from "../../gen/mesh/v1/external_worker_service.js";
import { QueueError } from "../../contract/errors.js";
import { boundedRequests } from "./server/bounded-service.js";
import type { EdgeLog } from "../../rpc/transport/edge-log.js";
import { reachIn } from "./server/caller-reach.js";
import { checkWorkerHello } from "./external-worker-hello.js";
import { MAX_WORK_MESSAGE_BYTES } from "../../rpc/transport/fixed-bounds.js";
import { TwoWayStream } from "./server/two-way-stream.js";
import type { ServedService } from "../../rpc/transport/caller-identity.js";

/** The node's end of a worker's stream. */
export interface WorkerConnection {
  /** What was sent last is not written yet: all but a welcome is to wait until `written` of the relay. */
  readonly isSending: boolean;
  /** Whether its caller may serve the queue: of tasks in others it is told nothing. */
  reaches(queue: string): boolean;
  send(message: ToWorker): void;
  /** Reads nothing more of the worker until `resume`. */
  pause(): void;
  resume(): void;
  /** Ends the stream with the status of `reason`; `ended` of the relay follows. */
  close(reason: QueueError): void;
}

/** What stands between one stream of a worker and the leader. */
export interface WorkerRelay {
  /** Whatever the worker says after its first hello. */
  received(message: FromWorker): void;
  /** The worker has been sent everything, and takes more. */
  written(): void;
  /** Called once; nothing can be sent any more. */
  ended(): void;
}

export interface ExternalWorkerBackend {
  /** @throws QueueError to refuse the worker */
  connected(hello: ExternalWorkerHello, connection: WorkerConnection): WorkerRelay;
}

export interface ExternalWorkerServiceOptions {
  readonly workers: ExternalWorkerBackend;
  readonly log: EdgeLog;
}

export function createExternalWorkerService(options: ExternalWorkerServiceOptions): ServedService {
  const implementation: ExternalWorkerServiceServer = {
    work: (call) => new WorkStream(call, options).start(),
  };
  const definition = boundedRequests(ExternalWorkerServiceService, MAX_WORK_MESSAGE_BYTES);
  return { definition, implementation };
}

class WorkStream implements WorkerConnection {
  readonly #stream: TwoWayStream<WorkRequest, WorkResponse>;
  readonly #workers: ExternalWorkerBackend;
  /** Queues that the worker may serve. */
  readonly #reach: Reach;
  #relay: WorkerRelay | undefined;

  constructor(
    call: ServerDuplexStream<WorkRequest, WorkResponse>,
    { workers, log }: ExternalWorkerServiceOptions,
  ) {
    this.#stream = new TwoWayStream(call, log);
    this.#workers = workers;
    this.#reach = reachIn(call.metadata)?.queues ?? "all";
  }

  start(): void {
    this.#stream.listen("an external worker's", {
      received: (request) => this.#receive(request),
      written: () => this.#relay?.written(),
      ended: () => this.#relay?.ended(),
    });
  }

  get isSending(): boolean {
    return this.#stream.isSending;
  }

  reaches(queue: string): boolean {
    return this.#reach === "all" || this.#reach.has(queue);
  }

  send(message: ToWorker): void {
    this.#stream.send({ kind: message });
  }

  pause(): void {
    this.#stream.pause();
  }

  resume(): void {
    this.#stream.resume();
  }

  close(reason: QueueError): void {
    this.#stream.refuse(reason);
  }

  #receive({ kind }: WorkRequest): void {
    // A kind of a later version: nothing that this one could do with it.
    if (kind === undefined) return;
    if (kind.$case === "hello") {
      checkWorkerHello(kind.value);
      kind.value.queues = this.#queuesFor(kind.value.queues);
    }
    if (this.#relay !== undefined) {
      this.#relay.received(kind);
      return;
    }
    if (kind.$case !== "hello") {
      const message = "the first message of a stream must be a hello";
      throw new QueueError("invalid_field", message, { field: "hello" });
    }
    const relay = this.#workers.connected(kind.value, this);
    // It may have been closed meanwhile.
    if (this.#stream.isOver) relay.ended();
    else this.#relay = relay;
  }

  /** Those that it asks for; a worker that asks for all is given what it reaches. */
  #queuesFor(asked: string[]): string[] {
    const reached = this.#reach;
    if (reached === "all") return asked;
    const other = asked.find((queue) => !reached.has(queue));
    if (other === undefined) return asked.length === 0 ? [...reached] : asked;
    const message = `the worker may serve ${[...reached].join(", ")}, but not ${other}`;
    throw new QueueError("forbidden", message, { field: "hello.queues" });
  }
}
