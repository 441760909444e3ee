// Tracks which incarnation of a log holds each member's name. A node that lost its log or was removed may
// rejoin under its name with a new log. Messages from the old incarnation, such as from a socket buffer, a
// frozen machine or a restarted disk, are then ignored.
import type { CallingNode } from "../../rpc/transport/caller-identity.js";
import type { Membership, Message } from "../../raft/index.js";

const IS_LEADER_MESSAGE: Readonly<Record<Message["kind"], boolean>> = {
  "vote-request": false,
  "vote-response": false,
  "catch-up-request": false,
  "catch-up-response": false,
  "append-request": true,
  "append-response": false,
  heartbeat: true,
  "heartbeat-response": false,
  "snapshot-chunk": true,
  "snapshot-response": false,
  "timeout-now": true,
  "read-index-request": false,
  "read-index-response": false,
};

export class Incarnations {
  #byId: ReadonlyMap<string, number> = new Map();

  /** Updates the incarnations from the current configuration. */
  update({ voters, outgoing, learners }: Membership): void {
    const members = [...outgoing, ...voters, ...learners];
    this.#byId = new Map(members.map(({ id, incarnation = 0 }) => [id, incarnation]));
  }

  /** The member's current incarnation. */
  of(id: string): number {
    return this.#byId.get(id) ?? 0;
  }

  /** Whether a later incarnation holds this node's name. */
  isReplaced({ nodeId, incarnation }: CallingNode): boolean {
    return incarnation < this.of(nodeId);
  }

  /**
   * Filters the Raft messages from a node. A replaced incarnation may not vote, acknowledge or request votes,
   * because it lacks what its name has acknowledged since. Leader messages still pass: if it leads, this node
   * is the one whose membership is out of date.
   */
  filterMessages(
    sender: CallingNode | undefined,
    messages: readonly Message[],
  ): readonly Message[] {
    if (sender === undefined || !this.isReplaced(sender)) return messages;
    return messages.filter(({ kind }) => IS_LEADER_MESSAGE[kind]);
  }
}
