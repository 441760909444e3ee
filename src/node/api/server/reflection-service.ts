// Server reflection, v1 and v1alpha. It lets tools such as grpcurl call a node without its .proto files.
//
// @grpc/reflection (1.0.4) cannot replace this. It takes its descriptors from proto-loader, which merges all files
// of a package into one, so a request for mesh/v1/task.proto fails. It also decodes every file once per type
// at startup, which took 0.8 s of CPU time, and its handlers would bypass the limit on request size below.
import { ServerReflectionService as AlphaService } from "../../../gen/grpc/reflection/v1alpha/reflection.js";
import {
  type ServerReflectionRequest,
  type ServerReflectionResponse,
  ServerReflectionService,
} from "../../../gen/grpc/reflection/v1/reflection.js";
import { limitRequestSize } from "./strict-decoding.js";
import type { TransportLogger } from "../../../rpc/transport/status.js";
import { MAX_REFLECTION_REQUEST_BYTES } from "../../../rpc/transport/fixed-limits.js";
import { requestResponseHandler } from "./stream-call.js";
import type { ServiceBinding } from "../../../rpc/transport/caller-identity.js";

/** Serves both versions, which differ only in name on the wire. */
export function createReflectionServices(log: TransportLogger): readonly ServiceBinding[] {
  const implementation = { serverReflectionInfo: requestResponseHandler(respond, log) };
  return [ServerReflectionService, AlphaService].map((service) => ({
    definition: limitRequestSize(service, MAX_REFLECTION_REQUEST_BYTES),
    implementation,
  }));
}

async function respond(request: ServerReflectionRequest): Promise<ServerReflectionResponse> {
  // Loaded lazily, because most nodes never need the descriptors and they take megabytes.
  const { reflectionResponse } = await import("./reflection-responses.js");
  return reflectionResponse(request);
}
