// `taskmesh call`: calls any gRPC method of a node with JSON messages, like grpcurl.
import type { Command } from "commander";
import { baseCommand, type CommonOptions, configOf, TOKEN_HELP } from "../../context.js";
import { print, printJson } from "../../terminal/output.js";
import { channelOf } from "../../../tooling/credentials.js";
import { nodeAddress } from "../../../tooling/local-addresses.js";
import { withConnectionString } from "../../connect/named-mesh.js";
import { withProgress } from "../../terminal/progress.js";

const TIMEOUT_MS = 10_000;
const PROBE_TIMEOUT_MS = 1_000;
const GET_CLUSTER = "mesh.v1.ClusterService/GetCluster";

interface CallOptions extends CommonOptions {
  readonly node?: string;
  readonly token?: string;
  readonly json?: boolean;
  readonly timeout?: number;
}

export function callCommand(): Command {
  return withConnectionString(
    baseCommand("call", "call a gRPC method on a node, or list the methods"),
  )
    .argument("[method]", "method name, such as mesh.v1.TaskService/GetTask")
    .argument("[request]", "JSON object (default: {})")
    .option("--node <address>", "host:port of the node (default: the first configured node)")
    .option("--token <token>", TOKEN_HELP)
    .option("--json", "list the methods as JSON; responses are always JSON")
    .duration(
      "--timeout <time>",
      "timeout for a unary call (default: 10s, plus the mesh's wait for Redis)",
    )
    .action((method: string | undefined, request: string | undefined, options: CallOptions) =>
      method === undefined ? list(options) : call(method, request ?? "{}", options),
    );
}

async function list({ json = false }: CallOptions): Promise<void> {
  const { grpcMethods, signatureOf } = await import("../../connect/grpc-call.js");
  const methods = grpcMethods();
  if (json) printJson([...methods.keys()]);
  else for (const [name, method] of methods) print(signatureOf(name, method));
}

async function call(name: string, text: string, options: CallOptions): Promise<void> {
  const { methodNamed, requestFrom, callOnce, callForStream } =
    await import("../../connect/grpc-call.js");
  const method = methodNamed(name);
  const request = requestFrom(method, text);
  const { config } = configOf(options);
  const address =
    options.node ?? config.connection?.nodes[0] ?? nodeAddress(config, config.nodes.grpcPort);
  const node = { address, channel: await channelOf(config, options.token) };
  if (method.responseStream) {
    for await (const response of callForStream(node, method, request)) {
      print(JSON.stringify(response));
    }
  } else {
    const redisWaitMs = (): Promise<number> =>
      callOnce(node, methodNamed(GET_CLUSTER), { withoutCounts: true }, PROBE_TIMEOUT_MS).then(
        (cluster) => Number(Reflect.get(cluster, "redisWaitMs") ?? 0),
        () => 0,
      );
    const response = await withProgress(`waiting for a response from ${address}`, async () =>
      callOnce(node, method, request, options.timeout ?? TIMEOUT_MS + (await redisWaitMs())),
    );
    printJson(response);
  }
}
