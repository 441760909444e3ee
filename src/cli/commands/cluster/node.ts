// `taskmesh node`: runs one node of the mesh in this process.
import type { Command } from "commander";
import type { RunningNode } from "../../../node/assembly/node.js";
import { baseCommand, type CommonOptions, serverConfigOf, flagOverride } from "../../context.js";
import type { ChildMessage, ParentMessage } from "../../launcher/child-message.js";
import { reasonLineOf, usageError } from "../../exit.js";
import { nodeStopMs } from "../../launcher/shutdown.js";

interface NodeOptions extends CommonOptions {
  readonly id?: string;
  readonly port?: number;
}

const NO_ID_MESSAGE = "a node requires a unique ID: set --id n4, TASKMESH_NODE_ID or nodes.id";

export function nodeCommand(): Command {
  return baseCommand("node", "run one node of the mesh")
    .option("--id <name>", "node ID, such as n4 (default: TASKMESH_NODE_ID or nodes.id)")
    .integer(
      "--port <port>",
      "gRPC port to listen on (default: TASKMESH_GRPC_PORT or nodes.grpcPort)",
      1,
      65_535,
    )
    .action(async (options: NodeOptions) => {
      const { config } = serverConfigOf(options, [
        ...flagOverride("--id", "nodes.id", options.id),
        ...flagOverride("--port", "nodes.grpcPort", options.port),
      ]);
      const { id, grpcPort: port } = config.nodes;
      if (id === undefined) throw usageError(NO_ID_MESSAGE);
      // Imported lazily because client commands do not need it.
      const { captureGrpcLog, createLogger, logField } =
        await import("../../../platform/telemetry/logger.js");
      const { startNode } = await import("../../../node/assembly/node.js");
      const { hostComponent } = await import("../../launcher/hosted.js");
      const fields = { [logField.component]: "node", [logField.nodeId]: id };
      const logger = createLogger({ log: config.log, fields });
      captureGrpcLog(logger);
      await hostComponent({
        start: async () => {
          const running = await startNode({ config, id, port, logger });
          reloadOnRequest(running);
          return running;
        },
        logger,
        stopTimeoutMs: nodeStopMs(config),
      });
    });
}

/** Reloads the handlers when `up --watch` reports a code change. */
function reloadOnRequest({ reloadHandlers }: Pick<RunningNode, "reloadHandlers">): void {
  const notifyParent = (fault: string | undefined): void => {
    const message: ChildMessage = { kind: "handlers-renewed", fault };
    process.send?.(message, () => undefined);
  };
  process.on("message", ({ kind }: ParentMessage) => {
    if (kind !== "renew-handlers") return;
    reloadHandlers().then(
      () => notifyParent(undefined),
      (error: unknown) => notifyParent(reasonLineOf(error)),
    );
  });
}
