// An external worker that uses the protocol directly, so that a test can send any message.
import { type ClientDuplexStream, credentials, Metadata, type ServiceError } from "@grpc/grpc-js";
import type { FromWorker, ToWorker } from "../../src/contract/worker-protocol.js";
import {
  ExternalWorkerHello,
  ExternalWorkerServiceClient,
  type TaskToRun,
  type WorkRequest,
  type WorkResponse,
} from "../../src/gen/mesh/v1/external_worker_service.js";
import type { TaskReport } from "../../src/gen/mesh/v1/worker_service.js";

const KEEPALIVE_MS = 100;

export class RawWorker {
  readonly received: ToWorker[] = [];
  streamError: ServiceError | undefined;
  readonly #client: ExternalWorkerServiceClient;
  readonly #stream: ClientDuplexStream<WorkRequest, WorkResponse>;
  #keepaliveTimer: NodeJS.Timeout | undefined;

  /**
   * @param onTask called for each assigned task
   * @param token the bearer token to send, if any
   */
  constructor(
    address: string,
    onTask: (task: TaskToRun, worker: RawWorker) => void,
    token?: string,
  ) {
    this.#client = new ExternalWorkerServiceClient(address, credentials.createInsecure());
    const metadata = new Metadata();
    if (token !== undefined) metadata.set("authorization", `Bearer ${token}`);
    this.#stream = this.#client.work(metadata);
    this.#stream.on("error", (error: ServiceError) => (this.streamError = error));
    this.#stream.on("data", ({ kind }: WorkResponse) => {
      if (kind === undefined) return;
      this.received.push(kind);
      if (kind.$case === "assignments") for (const task of kind.value.tasks) onTask(task, this);
    });
  }

  hello(hello: Partial<ExternalWorkerHello>): void {
    const defaults = ExternalWorkerHello.decode(new Uint8Array());
    const value = {
      ...defaults,
      name: "raw",
      session: "0123456789abcdef",
      attachment: 1,
      ...hello,
    };
    this.send({ $case: "hello", value: { ...value, slots: hello.slots ?? 4 } });
  }

  /** Starts sending keepalives. */
  startKeepalives(): void {
    let sequence = 0;
    this.#keepaliveTimer = setInterval(() => {
      sequence += 1;
      this.send({ $case: "keepalive", value: { sequence } });
    }, KEEPALIVE_MS);
  }

  report(task: Pick<TaskToRun, "taskId" | "fence">, outcome: TaskReport["outcome"]): void {
    const { taskId, fence } = task;
    const report = { taskId, fence, startedAtMs: 0, finishedAtMs: 0, outcome };
    this.send({ $case: "reports", value: { reports: [report] } });
  }

  send(kind: FromWorker): void {
    if (this.#stream.writable) this.#stream.write({ kind });
  }

  close(): void {
    clearInterval(this.#keepaliveTimer);
    this.#stream.cancel();
    this.#client.close();
  }
}
