// Who answers at an address: asked where something must not begin beside a process that lives.
import { connect } from "node:net";
import { Metadata } from "@grpc/grpc-js";
import { parseHostPort } from "../../../contract/input/host-port.js";
import { type ClientPool, isConnected } from "../../../rpc/transport/client-pool.js";

const CONNECT_MS = 1_500;
const RESPONSE_MS = 2_000;

export type Sighting =
  /** Nothing takes a connection there. */
  | { readonly kind: "nobody" }
  /** Something does, and does not say who it is: a node that stands still may be one. */
  | { readonly kind: "silent"; readonly reason: string }
  | { readonly kind: "node"; readonly nodeId: string; readonly meshId: string };

/** Asks once; takes up to 5 s where an address swallows what is sent to it. Never rejects. */
export async function responders(clients: ClientPool, address: string): Promise<Sighting> {
  const peer = clients.at(address);
  if (!(await isConnected(peer, Date.now() + CONNECT_MS))) {
    // The kernel takes connections for a process that is frozen, which may go on at any moment.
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
