// The calls that tell what there is to call.
import { z } from "zod";
import type { DescribedCalls } from "./described-call.js";

export const referenceCalls: DescribedCalls = {
  title: "Reference",
  description: "The API reference, in human-readable and machine-readable forms.",
  calls: {
    "GET /": {
      id: "listCalls",
      summary: "List the calls",
      local: true,
      answer: z.object({ name: z.literal("taskmesh"), calls: z.array(z.string()) }).meta({
        examples: [{ name: "taskmesh", calls: ["POST /tasks", "GET /tasks/{id}"] }],
      }),
    },
    "GET /openapi.json": {
      id: "getOpenApi",
      summary: "This reference as OpenAPI 3.1",
      local: true,
      answer: z.looseObject({ openapi: z.string() }).meta({ examples: [{ openapi: "3.1.1" }] }),
    },
    "GET /docs": {
      id: "readDocs",
      summary: "This reference as a page",
      local: true,
      text: { mediaType: "text/html" },
    },
    "GET /docs/grpc": {
      id: "readGrpcDocs",
      summary: "The gRPC services of the nodes as a page",
      local: true,
      text: { mediaType: "text/html" },
    },
  },
};
