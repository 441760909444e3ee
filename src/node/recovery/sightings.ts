// Whether other members of a mesh are alive, before one of them is made a mesh of its own: two meshes that
// both take themselves for the one would each acknowledge what the other does not know.
import type { ChannelCredentials } from "@grpc/grpc-js";
import { ClientPool } from "../../rpc/transport/client-pool.js";
import { whoAnswers } from "../api/sighting.js";

interface MemberAddress {
  readonly id: string;
  readonly address: string;
}

export interface MemberSighting extends MemberAddress {
  /** As a clause: "answers as …", or "does not answer". */
  readonly told: string;
  /** Also where something is there that does not say who it is: it may be the member, and stand still. */
  readonly isAlive: boolean;
}

/**
 * Calls each of them where the configuration has it.
 * @param credentials default: no TLS
 * @param meshId a node of another mesh at the address is none of them
 */
export async function lookFor(
  members: readonly MemberAddress[],
  meshId: string,
  credentials?: ChannelCredentials,
): Promise<readonly MemberSighting[]> {
  const clients = new ClientPool({ maxPeers: members.length, credentials });
  try {
    return await Promise.all(members.map((member) => look(clients, member, meshId)));
  } finally {
    clients.close();
  }
}

async function look(
  clients: ClientPool,
  { id, address }: MemberAddress,
  meshId: string,
): Promise<MemberSighting> {
  const seen = await whoAnswers(clients, address);
  switch (seen.kind) {
    case "nobody":
      return { id, address, told: "does not answer", isAlive: false };
    case "silent":
      return {
        ...{ id, address, isAlive: true },
        told: `has an unidentified process at its address (${seen.reason})`,
      };
    case "node":
      return {
        ...{ id, address, isAlive: seen.meshId === meshId && seen.nodeId === id },
        told: `is running as ${seen.nodeId} of mesh ${seen.meshId}`,
      };
  }
}
