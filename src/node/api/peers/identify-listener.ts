// Identifies the process that is listening at an address, before an action that is unsafe alongside a live
// process.
import { connect } from "node:net";
import { parseHostPort } from "../../../contract/input/host-port.js";
import { type ClientPool, waitForConnection } from "../../../rpc/transport/client-pool.js";
import { callUnary } from "../../../rpc/transport/unary-client.js";

const CONNECT_TIMEOUT_MS = 1_500;
const RESPONSE_TIMEOUT_MS = 2_000;

export type ListenerIdentity =
  /** Nothing accepts connections there. */
  | { readonly kind: "nobody" }
  /** Something accepts connections but does not identify itself. It may be a stalled node. */
  | { readonly kind: "silent"; readonly reason: string }
  | {
      readonly kind: "node";
      readonly nodeId: string;
      readonly meshId: string;
      readonly isRetired: boolean;
    };

/** Makes one attempt, which takes up to 5 s if the address drops packets. Never rejects. */
export async function identifyListener(
  clients: ClientPool,
  address: string,
): Promise<ListenerIdentity> {
  const peer = clients.clientsFor(address);
  if (!(await waitForConnection(peer, Date.now() + CONNECT_TIMEOUT_MS))) {
    // The kernel accepts connections for a frozen process, which may resume at any moment.
    return (await acceptsConnections(address))
      ? { kind: "silent", reason: "it accepts connections but does not respond" }
      : { kind: "nobody" };
  }
  const stub = peer.cluster.getCluster.bind(peer.cluster);
  const callOptions = { deadlineMs: Date.now() + RESPONSE_TIMEOUT_MS };
  const result = await callUnary(stub, { withoutCounts: true }, callOptions);
  if (result.error !== null) return { kind: "silent", reason: result.error.details };
  const { nodeId, meshId, nowMs } = result.response;
  // Every release that can run alongside this one reports the log time.
  return { kind: "node", nodeId, meshId, isRetired: nowMs === undefined };
}

function acceptsConnections(address: string): Promise<boolean> {
  const endpoint = parseHostPort(address);
  if (endpoint === undefined) return Promise.resolve(false);
  return new Promise((resolve) => {
    const socket = connect({ ...endpoint, timeout: CONNECT_TIMEOUT_MS });
    const finishWith = (isAccepted: boolean) => (): void => {
      socket.destroy();
      resolve(isAccepted);
    };
    socket
      .once("connect", finishWith(true))
      .once("error", finishWith(false))
      .once("timeout", finishWith(false));
  });
}
