// Implements raft.v1.RaftService, which receives Raft messages from peers. The receiver interprets the messages
// and identifies their link.
import { Metadata, status } from "@grpc/grpc-js";

import type { FitnessReport } from "../../../gen/mesh/v1/fitness.js";
import type {
  ClockReading,
  ExchangeRequest,
  Introduction,
  RaftMessage,
  RaftServiceServer,
} from "../../../gen/raft/v1/raft.js";
import { requireCertifiedName } from "../server/call-gate.js";
import { type TransportLogger, statusFrom } from "../../../rpc/transport/status.js";
import { MalformedRaftMessage } from "../../../rpc/transport/errors.js";

export interface RaftServiceOptions {
  /** A stream from another mesh is closed with FAILED_PRECONDITION. */
  readonly meshId: () => string;
  /**
   * Receives one batch. The sender may not have introduced itself. If this throws, the stream is closed and the
   * sender reconnects.
   */
  readonly receive: (messages: readonly RaftMessage[], sender: Introduction | undefined) => void;
  /** Called when a peer announces its address. */
  readonly onIntroduction?: (peer: Introduction) => void;
  /** Called when an introduced peer reports its clock. */
  readonly onClockReading?: (peer: Introduction, reading: ClockReading) => void;
  /** Called when an introduced peer reports its event loop delay. */
  readonly onLoopDelay?: (peer: Introduction, delayMs: number) => void;
  /** Called when an introduced peer reports its fitness. */
  readonly onFitness?: (peer: Introduction, report: FitnessReport) => void;
  readonly log: TransportLogger;
}

/** Passes messages from peers of this mesh to `receive`, and rejects all other peers. */
export function createRaftService(options: RaftServiceOptions): RaftServiceServer {
  const { meshId, receive, log } = options;
  return {
    exchange: (call) => {
      // The stream has no responses, so the headers tell the sender that it is established.
      call.sendMetadata(new Metadata());
      let isRejected = false;
      let sender: Introduction | undefined;
      const rejectStream = (code: status, details: string): void => {
        isRejected = true;
        call.emit("error", { code, details });
      };
      call.on("data", (batch: ExchangeRequest) => {
        // Drop batches that were sent before the peer saw the rejection.
        if (isRejected) return;
        const ownMeshId = meshId();
        if (batch.meshId !== ownMeshId) {
          log.warn(
            { peer: call.getPeer(), theirs: batch.meshId, own: ownMeshId },
            "rejected a peer from another mesh",
          );
          rejectStream(status.FAILED_PRECONDITION, "this node belongs to another mesh");
          return;
        }
        const { introduction, clock, fitness } = batch;
        try {
          const senders = batch.messages.map(({ from }) => from);
          if (introduction !== undefined) senders.push(introduction.nodeId);
          requireCertifiedName(call.metadata, ...senders);
        } catch (error) {
          isRejected = true;
          call.emit("error", statusFrom(error, log, call.getPath()));
          return;
        }
        if (introduction !== undefined) {
          sender = introduction;
          options.onIntroduction?.(introduction);
        }
        if (clock !== undefined && sender !== undefined) options.onClockReading?.(sender, clock);
        if (sender !== undefined) options.onLoopDelay?.(sender, batch.loopDelayMs ?? 0);
        if (sender !== undefined && fitness !== undefined) options.onFitness?.(sender, fitness);
        try {
          receive(batch.messages, sender);
        } catch (error) {
          log.error({ err: error, peer: call.getPeer() }, "a batch of Raft messages was rejected");
          const reason = error instanceof MalformedRaftMessage ? `: ${error.message}` : "";
          rejectStream(status.INVALID_ARGUMENT, `the batch could not be processed${reason}`);
        }
      });
      call.on("end", () => {
        if (!isRejected) call.end();
      });
      call.on("error", (error: unknown) => {
        log.debug({ err: error, peer: call.getPeer() }, "a Raft stream ended");
      });
    },
  };
}
