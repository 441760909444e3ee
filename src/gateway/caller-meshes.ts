// The mesh for each caller: the nodes are told whose call it is, and go by what he may do.
import type { FastifyRequest } from "fastify";
import { callerText } from "../security/access/callers.js";
import type { Principal } from "../security/access/principal.js";
import { callerOf } from "./call-gate.js";
import type { CallerMesh, Mesh } from "./mesh.js";

/** @param mesh as the gateway itself asks it, and those who need to show nothing */
export function meshesOf(mesh: Mesh): (request: FastifyRequest) => CallerMesh {
  // Submissions of one caller that arrive together share a call.
  const known = new WeakMap<Principal, CallerMesh>();
  return (request) => {
    const caller = callerOf(request);
    if (caller.kind !== "granted") return mesh;
    const own = known.get(caller) ?? mesh.callingFor(callerText(caller));
    known.set(caller, own);
    return own;
  };
}
