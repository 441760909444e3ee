// raft.v1.RaftService: takes in what other nodes' Raft has to say. What the messages mean, and which
// link they came over, is for the receiver.
import { Metadata, status } from "@grpc/grpc-js";

import type {
  ClockReading,
  ExchangeRequest,
  Introduction,
  RaftMessage,
  RaftServiceServer,
} from "../../../gen/raft/v1/raft.js";
import { requireCertifiedName } from "../server/call-gate.js";
import { type EdgeLog, statusFrom } from "../../../rpc/transport/status.js";
import { MalformedRaftMessage } from "../../../rpc/transport/errors.js";

export interface RaftServiceOptions {
  /** This node's mesh; a stream that speaks for another one is ended with FAILED_PRECONDITION. */
  readonly meshId: () => string;
  /**
   * Takes one batch, of a sender that may not have said who it is; where it throws, the stream is ended and
   * its sender connects again.
   */
  readonly receive: (messages: readonly RaftMessage[], sender: Introduction | undefined) => void;
  /** A peer says where it is reached. */
  readonly introduced?: (peer: Introduction) => void;
  /** A peer that has introduced itself says what its clock shows. */
  readonly clock?: (peer: Introduction, reading: ClockReading) => void;
  /** A peer that has introduced itself reports the delay of its event loop. */
  readonly loopDelay?: (peer: Introduction, delayMs: number) => void;
  readonly log: EdgeLog;
}

/** raft.v1.RaftService: hands what peers of this mesh send to `receive`; refuses any other peer. */
export function createRaftService(options: RaftServiceOptions): RaftServiceServer {
  const { meshId, receive, log } = options;
  return {
    exchange: (call) => {
      // Nothing is ever answered on the stream: its headers are how the sender learns that it stands.
      call.sendMetadata(new Metadata());
      let refused = false;
      let sender: Introduction | undefined;
      const refuse = (code: status, details: string): void => {
        refused = true;
        call.emit("error", { code, details });
      };
      call.on("data", (batch: ExchangeRequest) => {
        // Batches that were sent before the refusal arrived still come in: they are dropped.
        if (refused) return;
        const own = meshId();
        if (batch.meshId !== own) {
          log.warn(
            { peer: call.getPeer(), theirs: batch.meshId, own },
            "rejected a peer from another mesh",
          );
          refuse(status.FAILED_PRECONDITION, "this node belongs to another mesh");
          return;
        }
        const { introduction, clock } = batch;
        try {
          const senders = batch.messages.map(({ from }) => from);
          if (introduction !== undefined) senders.push(introduction.nodeId);
          requireCertifiedName(call.metadata, ...senders);
        } catch (error) {
          refused = true;
          call.emit("error", statusFrom(error, log, call.getPath()));
          return;
        }
        if (introduction !== undefined) {
          sender = introduction;
          options.introduced?.(introduction);
        }
        if (clock !== undefined && sender !== undefined) options.clock?.(sender, clock);
        if (sender !== undefined) options.loopDelay?.(sender, batch.loopDelayMs ?? 0);
        try {
          receive(batch.messages, sender);
        } catch (error) {
          log.error({ err: error, peer: call.getPeer() }, "a batch of Raft messages was rejected");
          const reason = error instanceof MalformedRaftMessage ? `: ${error.message}` : "";
          refuse(status.INVALID_ARGUMENT, `the batch could not be processed${reason}`);
        }
      });
      call.on("end", () => {
        if (!refused) call.end();
      });
      call.on("error", (error: unknown) => {
        log.debug({ err: error, peer: call.getPeer() }, "a Raft stream ended");
      });
    },
  };
}
