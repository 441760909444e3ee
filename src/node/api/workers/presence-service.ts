// Implements mesh.v1.PresenceService, through which a node witnesses whether the connections of workers are
// open.
import type { ServerDuplexStream } from "@grpc/grpc-js";
import {
  type HoldRequest,
  type HoldResponse,
  type PresenceServiceServer,
  PresenceServiceService,
  type Testimony,
} from "../../../gen/mesh/v1/presence_service.js";
import { isExternalWorker } from "../../../contract/input/identifiers.js";
import { QueueError, requireThat } from "../../../contract/errors.js";
import { MAX_STREAM_WORKERS } from "../../../contract/worker-protocol.js";
import { limitRequestSize } from "../server/strict-decoding.js";
import { requireCertifiedName } from "../server/call-gate.js";
import { callerScopeOf } from "../server/caller-scope.js";
import type { PeerClients } from "../../../rpc/transport/client-pool.js";
import type { TransportLogger } from "../../../rpc/transport/status.js";
import { MAX_WORK_MESSAGE_BYTES } from "../../../rpc/transport/fixed-limits.js";
import { BidiStream } from "../server/bidi-stream.js";
import { unaryHandler } from "../server/unary-call.js";
import { callUnary } from "../../../rpc/transport/unary-client.js";
import { foreignSessionError, servableQueues } from "./external-worker-service.js";
import type { ServiceBinding } from "../../../rpc/transport/caller-identity.js";

const MAX_WORKER_ID_LENGTH = 128;
/** These reveal a transparent proxy, such as the sidecar of a service mesh. */
const PROXY_HEADERS = ["forwarded", "via", "x-forwarded-for", "x-forwarded-proto"];

export interface PresenceWitness {
  /** @throws QueueError to reject the stream */
  onPing(ping: HoldRequest, stream: object, isProxied: boolean): void;
  /** Called when the stream was closed other than by this node. */
  onStreamClosed(worker: Pick<HoldRequest, "workerId">, stream: object): void;
  testify(workerId: string): Testimony | undefined;
}

export interface PresenceServiceOptions {
  readonly witness: PresenceWitness;
  readonly vouches: () => boolean;
  /** The addresses that reach this node's port without a proxy. */
  readonly directAddresses: readonly string[];
  /** A stream without a ping for this long is closed with status OK. */
  readonly maxSilenceMs: number;
  /** Queues of the tasks that the worker runs. */
  readonly queuesOf: (workerId: string) => readonly string[];
  readonly log: TransportLogger;
}

export class PresenceService {
  readonly #options: PresenceServiceOptions;
  readonly #streamClosers = new Set<() => void>();
  #isStopped = false;

  constructor(options: PresenceServiceOptions) {
    this.#options = options;
  }

  toService(): ServiceBinding {
    const { witness, log } = this.#options;
    const implementation: PresenceServiceServer = {
      hold: (call) => this.#servePresence(call),
      inquire: unaryHandler(({ workerIds }) => {
        const testimonies = workerIds.flatMap((id) => witness.testify(id) ?? []);
        return Promise.resolve({ testimonies });
      }, log),
    };
    const definition = limitRequestSize(PresenceServiceService, MAX_WORK_MESSAGE_BYTES);
    return { definition, implementation };
  }

  /**
   * Closes every stream with status OK, so that restarting a node does not make its workers appear to have
   * crashed.
   */
  stop(): void {
    this.#isStopped = true;
    for (const closeCleanly of this.#streamClosers) closeCleanly();
  }

  #servePresence(call: ServerDuplexStream<HoldRequest, HoldResponse>): void {
    const { witness, vouches, directAddresses, maxSilenceMs, queuesOf, log } = this.#options;
    const stream = new BidiStream(call, log);
    const canServe = servableQueues(call.metadata);
    const isForwarded = PROXY_HEADERS.some((name) => call.metadata.get(name).length > 0);
    let isProxied: boolean | undefined;
    let lastPing: HoldRequest | undefined;
    /** The workers for which a close of the stream is evidence of a crash. */
    let held = new Set<string>();
    const closeCleanly = (): void => {
      held.clear();
      stream.finish();
    };
    const silenceTimer = setTimeout(closeCleanly, maxSilenceMs);
    this.#streamClosers.add(closeCleanly);
    // A half-close counts as a close, so it must not get the default status OK, which would signal the
    // opposite.
    call.on("end", () => {
      stream.reject(
        new QueueError("invalid_field", "keep the presence stream open while the worker runs"),
      );
    });
    stream.listen("a presence", {
      onMessage: (ping) => {
        const { slot, address, leaving, sharedBy } = ping;
        const previous = held;
        // A rejected ping ends the stream from this side, which is no evidence of a crash.
        held = new Set();
        const workerIds = checkPing(ping, lastPing);
        const isScoped = callerScopeOf(call.metadata) !== undefined;
        for (const workerId of workerIds) {
          if (!isExternalWorker(workerId)) requireCertifiedName(call.metadata, workerId);
          if (isScoped && !queuesOf(workerId).every(canServe)) throw foreignSessionError();
        }
        if (stream.isFull)
          throw new QueueError("overloaded", "read each response before the next ping");
        isProxied ??= address !== undefined && (isForwarded || !directAddresses.includes(address));
        for (const workerId of workerIds) {
          witness.onPing({ workerId, slot, address, leaving }, stream, isProxied);
          previous.delete(workerId);
        }
        lastPing = ping;
        if (leaving === true && sharedBy !== undefined) {
          held = previous;
          return;
        }
        held = new Set(workerIds);
        for (const workerId of previous) witness.onStreamClosed({ workerId }, stream);
        silenceTimer.refresh();
        stream.send({ vouches: vouches(), proxied: isProxied });
      },
      onClose: () => {
        clearTimeout(silenceTimer);
        this.#streamClosers.delete(closeCleanly);
        for (const workerId of held) witness.onStreamClosed({ workerId }, stream);
      },
    });
    if (this.#isStopped) closeCleanly();
  }
}

/**
 * Returns the workers that a ping is for.
 * @throws QueueError "invalid_field"
 */
function checkPing(ping: HoldRequest, previous = ping): readonly string[] {
  const { workerId, slot, sharedBy } = ping;
  const isValid = (id: string): boolean => id !== "" && id.length <= MAX_WORKER_ID_LENGTH;
  if (sharedBy === undefined) {
    const isSame = workerId === previous.workerId;
    requireThat(isSame && isValid(workerId), "worker_id", "must be the worker_id of the welcome");
  } else {
    const { ids } = sharedBy;
    const rule = `must list the worker_id of at most ${MAX_STREAM_WORKERS} welcomes`;
    requireThat(ids.length <= MAX_STREAM_WORKERS && ids.every(isValid), "shared_by", rule);
  }
  requireThat(slot === previous.slot, "slot", "must be the same in every ping of a stream");
  return sharedBy?.ids ?? [workerId];
}

export type InquiryResult =
  | { readonly kind: "answered"; readonly testimonies: ReadonlyMap<string, Testimony> }
  /** Its machine rejected the connection, so its process has no stream. */
  | { readonly kind: "not-listening" }
  | { readonly kind: "unreachable" };

export async function inquire(
  { presence }: PeerClients,
  workerIds: string[],
  timeoutMs: number,
): Promise<InquiryResult> {
  const callOptions = { deadlineMs: Date.now() + timeoutMs };
  const result = await callUnary(presence.inquire.bind(presence), { workerIds }, callOptions);
  if (result.error !== null) {
    // gRPC keeps only the text of the system error.
    return {
      kind: result.error.message.includes("ECONNREFUSED") ? "not-listening" : "unreachable",
    };
  }
  const testimonies = new Map(result.response.testimonies.map((one) => [one.workerId, one]));
  return { kind: "answered", testimonies };
}
