// Makes unary gRPC calls to a test mesh.
import { Metadata } from "@grpc/grpc-js";
import type { RequestOf, ResponseOf, UnaryName } from "../../src/contract/operations.js";
import type { PeerClients } from "../../src/rpc/transport/client-pool.js";
import { problemOf } from "../../src/rpc/transport/status.js";
import { stubOf } from "../../src/rpc/transport/unary-client.js";
import type { TestMesh } from "./start-mesh.js";

/** Makes one call, without resending it. A failure has the fields of its `Problem`. */
export function callMesh<Name extends UnaryName>(
  mesh: TestMesh,
  name: Name,
  request: RequestOf<Name>,
  node: PeerClients = mesh.at(mesh.currentLeader() ?? [...mesh.nodes.keys()][0] ?? ""),
  timeoutMs = 10_000,
): Promise<ResponseOf<Name>> {
  return new Promise((resolve, reject) => {
    const options = { deadline: Date.now() + timeoutMs };
    stubOf(name)(node)(request, new Metadata(), options, (error, response) => {
      if (error === null) resolve(response);
      else reject(Object.assign(new Error(error.message), problemOf(error)));
    });
  });
}
