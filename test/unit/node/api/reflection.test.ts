// Tests server reflection as used by a client without .proto files.
import { create, fromBinary, toBinary } from "@bufbuild/protobuf";
import { FileDescriptorProtoSchema, FileDescriptorSetSchema } from "@bufbuild/protobuf/wkt";
import { credentials, makeClientConstructor, type ServiceDefinition, status } from "@grpc/grpc-js";
import { loadFileDescriptorSetFromBuffer } from "@grpc/proto-loader";
import { describe, expect, test } from "vitest";

import { HEALTH_SERVICES } from "../../../../src/node/api/server/health-service.js";
import { MAX_REFLECTION_REQUEST_BYTES } from "../../../../src/rpc/transport/fixed-limits.js";
import { ServerReflectionClient as AlphaClient } from "../../../../src/gen/grpc/reflection/v1alpha/reflection.js";
import {
  ServerReflectionClient,
  type ServerReflectionRequest,
  type ServerReflectionResponse,
} from "../../../../src/gen/grpc/reflection/v1/reflection.js";
import {
  afterTest,
  call,
  failureOf,
  startNode,
  type TestNode,
} from "../../../support/node/api/support.js";
import type { UnaryStub } from "../../../../src/rpc/transport/unary-client.js";

type ReflectionQuery = ServerReflectionRequest["messageRequest"];

/** Sends all requests on one stream. */
async function sendQueries(
  { address }: TestNode,
  queries: readonly ReflectionQuery[],
  Client: typeof ServerReflectionClient | typeof AlphaClient = ServerReflectionClient,
): Promise<ServerReflectionResponse["messageResponse"][]> {
  const client = new Client(address, credentials.createInsecure());
  afterTest(() => client.close());
  const stream = client.serverReflectionInfo();
  for (const messageRequest of queries) stream.write({ host: "", messageRequest });
  stream.end();
  const responses: ServerReflectionResponse[] = [];
  for await (const response of stream as AsyncIterable<ServerReflectionResponse>) {
    responses.push(response);
  }
  return responses.map(({ messageResponse }) => messageResponse);
}

const symbolQuery = (value: string): ReflectionQuery => ({ $case: "fileContainingSymbol", value });

function filesOf(response: ServerReflectionResponse["messageResponse"]) {
  if (response?.$case !== "fileDescriptorResponse") throw new Error(JSON.stringify(response));
  return response.value.fileDescriptorProto.map((each) =>
    fromBinary(FileDescriptorProtoSchema, each),
  );
}

describe("server reflection", () => {
  test.each([
    ["v1", ServerReflectionClient],
    ["v1alpha", AlphaClient],
  ])("%s lists every service", async (_, Client) => {
    const [response] = await sendQueries(
      await startNode(),
      [{ $case: "listServices", value: "*" }],
      Client,
    );

    if (response?.$case !== "listServicesResponse") throw new Error(JSON.stringify(response));
    const names = response.value.service.map(({ name }) => name);
    expect(names.sort()).toEqual(HEALTH_SERVICES.filter((name) => name !== "").sort());
  });

  test("describes a service well enough to call it", async () => {
    const node = await startNode();
    node.leadership.become({ kind: "self" });
    const [response] = await sendQueries(node, [symbolQuery("mesh.v1.TaskService")]);
    const set = create(FileDescriptorSetSchema, { file: filesOf(response) });

    const loaded = loadFileDescriptorSetFromBuffer(
      Buffer.from(toBinary(FileDescriptorSetSchema, set)),
    );
    const Client = makeClientConstructor(loaded["mesh.v1.TaskService"] as ServiceDefinition, "");
    const client = new Client(node.address, credentials.createInsecure());
    afterTest(() => client.close());
    const submitTask = client["SubmitTask"]?.bind(client) as UnaryStub<object, object>;

    const submitted = await call(submitTask, { type: "process", data: '"hi"' });
    expect(submitted).toMatchObject({ created: true, task: { type: "process", data: '"hi"' } });
  });

  test.each([
    ["mesh.v1.TaskService", "mesh/v1/task_service.proto"],
    ["mesh.v1.TaskService.SubmitTask", "mesh/v1/task_service.proto"],
    ["mesh.v1.Task", "mesh/v1/task.proto"],
    ["mesh.v1.Task.started_at_ms", "mesh/v1/task.proto"],
    ["mesh.v1.TaskStatus", "mesh/v1/task.proto"],
    ["mesh.v1.TASK_STATUS_DEAD", "mesh/v1/task.proto"],
    ["mesh.v1.SubmitTaskResult.outcome", "mesh/v1/task_service.proto"],
    ["grpc.health.v1.HealthCheckResponse.ServingStatus", "grpc/health/v1/health.proto"],
    ["grpc.health.v1.HealthCheckResponse.SERVING", "grpc/health/v1/health.proto"],
  ])("finds %s in %s, with the file's dependencies", async (name, file) => {
    const [response] = await sendQueries(await startNode(), [symbolQuery(name)]);

    const files = filesOf(response);
    const names = files.map((each) => each.name);
    expect(names[0]).toBe(file);
    expect(names).toHaveLength(new Set(names).size);
    expect(names).toEqual(expect.arrayContaining(files.flatMap(({ dependency }) => dependency)));
  });

  test("returns an error for an unknown name and keeps the stream open", async () => {
    const responses = await sendQueries(await startNode(), [
      symbolQuery("mesh.v1.Nothing"),
      { $case: "fileByFilename", value: "mesh/v1/nothing.proto" },
      {
        $case: "fileContainingExtension",
        value: { containingType: "mesh.v1.Task", extensionNumber: 1 },
      },
      { $case: "allExtensionNumbersOfType", value: "mesh.v1.Nothing" },
      undefined,
      { $case: "fileByFilename", value: "mesh/v1/task.proto" },
      { $case: "allExtensionNumbersOfType", value: "mesh.v1.Task" },
    ]);

    const codes = responses.map((response) =>
      response?.$case === "errorResponse" ? response.value.errorCode : response?.$case,
    );
    const { NOT_FOUND, INVALID_ARGUMENT } = status;
    expect(codes).toEqual([
      NOT_FOUND,
      NOT_FOUND,
      NOT_FOUND,
      NOT_FOUND,
      INVALID_ARGUMENT,
      "fileDescriptorResponse",
      "allExtensionNumbersResponse",
    ]);
  });

  test("rejects an oversized request", async () => {
    const long = "x".repeat(MAX_REFLECTION_REQUEST_BYTES);

    expect((await failureOf(sendQueries(await startNode(), [symbolQuery(long)]))).code).toBe(
      status.INTERNAL,
    );
  });
});
