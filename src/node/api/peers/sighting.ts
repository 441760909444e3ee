// Finds out who is listening at an address, before an action that is unsafe alongside a live process.
import { connect } from "node:net";
import { Metadata } from "@grpc/grpc-js";
import { parseHostPort } from "../../../contract/input/host-port.js";
import { type ClientPool, isConnected } from "../../../rpc/transport/client-pool.js";

const CONNECT_MS = 1_500;
const RESPONSE_MS = 2_000;

export type Sighting =
  /** Nothing accepts connections there. */
  | { readonly kind: "nobody" }
  /** Something accepts connections but does not identify itself. It may be a stalled node. */
  | { readonly kind: "silent"; readonly reason: string }
  | { readonly kind: "node"; readonly nodeId: string; readonly meshId: string };

/** Makes one attempt, which takes up to 5 s if the address drops packets. Never rejects. */
export async function responders(clients: ClientPool, address: string): Promise<Sighting> {
  const peer = clients.at(address);
  if (!(await isConnected(peer, Date.now() + CONNECT_MS))) {
    // The kernel accepts connections for a frozen process, which may resume at any moment.
    return (await takesConnections(address))
      ? { kind: "silent", reason: "it accepts connections but does not respond" }
      : { kind: "nobody" };
  }
  return new Promise((resolve) => {
    const bounds = { deadline: Date.now() + RESPONSE_MS };
    peer.cluster.getCluster({ withoutCounts: true }, new Metadata(), bounds, (error, answer) => {
      if (error !== null) resolve({ kind: "silent", reason: error.details });
      else resolve({ kind: "node", nodeId: answer.nodeId, meshId: answer.meshId });
    });
  });
}

function takesConnections(address: string): Promise<boolean> {
  const place = parseHostPort(address);
  if (place === undefined) return Promise.resolve(false);
  return new Promise((resolve) => {
    const socket = connect({ ...place, timeout: CONNECT_MS });
    const end = (taken: boolean) => (): void => {
      socket.destroy();
      resolve(taken);
    };
    socket.once("connect", end(true)).once("error", end(false)).once("timeout", end(false));
  });
}
