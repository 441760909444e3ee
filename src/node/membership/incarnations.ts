// Which log stands for each member's name. A node that lost its log, or was given up, may come back under its
// name with another one; what the one before it still says, from a socket, a frozen machine or a disk that
// is started again, counts for nothing then.
import type { CallingNode } from "../../rpc/transport/caller-identity.js";
import type { Membership, Message } from "../../raft/index.js";

const IS_OF_LEADERS: Readonly<Record<Message["kind"], boolean>> = {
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

  /** Takes note of the configuration in force. */
  follow({ voters, outgoing, learners }: Membership): void {
    const members = [...outgoing, ...voters, ...learners];
    this.#byId = new Map(members.map(({ id, incarnation = 0 }) => [id, incarnation]));
  }

  /** Of the log that stands for a member now. */
  of(id: string): number {
    return this.#byId.get(id) ?? 0;
  }

  /** Whether another log stands for the name of this one by now. */
  isReplaced({ nodeId, incarnation }: CallingNode): boolean {
    return incarnation < this.of(nodeId);
  }

  /**
   * What counts of Raft messages from a node. One that was replaced neither votes nor acknowledges nor gets
   * a vote: it has not what its name acknowledged since. Where it leads all the same, it is this node that
   * is behind, and has yet to learn from it who is who.
   */
  counting(sender: CallingNode | undefined, messages: readonly Message[]): readonly Message[] {
    if (sender === undefined || !this.isReplaced(sender)) return messages;
    return messages.filter(({ kind }) => IS_OF_LEADERS[kind]);
  }
}
