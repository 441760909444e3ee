// The commands that run servers: `taskmesh gateway`, `node`, `server` and `up`.
import { isatty } from "node:tty";
import { type Command, Option } from "commander";
import { MAX_TEMPORARY_NODES } from "../../../contract/temporary-mesh.js";
import {
  baseCommand,
  type CommonOptions,
  serverConfigOf,
  flagOverride,
  integerParser,
} from "../../context.js";
import { processControl } from "../../../launcher/children/process-requests.js";
import { GATEWAY_STOP_MS, nodeStopMs } from "../../../launcher/children/shutdown.js";
import type { RunningNode } from "../../../node/assembly/node.js";
import type { ChildMessage, ParentMessage } from "../../../launcher/children/child-message.js";
import { reasonLineOf, usageError } from "../../../tooling/exit.js";
import type { ServerOptions } from "../../foreground/run-server.js";
import type { UpOptions } from "../../foreground/run-up.js";

interface GatewayOptions extends CommonOptions {
  readonly port?: number;
}

export function gatewayCommand(): Command {
  return baseCommand("gateway", "run a gateway: HTTP for clients, gRPC to the nodes")
    .integer("--port <port>", "HTTP port to listen on", 1, 65_535)
    .action(async (options: GatewayOptions) => {
      const flags = flagOverride("--port", "gateway.port", options.port);
      const { config } = serverConfigOf(options, flags);
      // Loaded lazily, because the client commands do not need these modules.
      const { captureGrpcLog, createLogger, logField } =
        await import("../../../platform/telemetry/logger.js");
      const { startGateway } = await import("../../../gateway/gateway.js");
      const { hostComponent } = await import("../../../launcher/children/hosted.js");
      const logger = createLogger({
        log: config.log,
        fields: { [logField.component]: "gateway" },
      });
      captureGrpcLog(logger);
      await hostComponent({
        start: () => startGateway({ config, logger, processes: processControl() }),
        logger,
        stopTimeoutMs: GATEWAY_STOP_MS,
      });
    });
}

// `taskmesh node`: runs one node of the mesh in this process.

interface NodeOptions extends CommonOptions {
  readonly id?: string;
  readonly port?: number;
  readonly supervised?: boolean;
  readonly cutFrom?: readonly string[];
}

const STDOUT = 1;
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
    .option("--supervised", "set by taskmesh server, whose checks the node then expects")
    .option("--cut-from <ids...>", "set by taskmesh up --temporary, to restart within a partition")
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
      const { hostComponent } = await import("../../../launcher/children/hosted.js");
      const fields = { [logField.component]: "node", [logField.nodeId]: id };
      const logger = createLogger({ log: config.log, fields });
      captureGrpcLog(logger);
      await hostComponent({
        start: async () => {
          const isSupervised = options.supervised === true;
          // The children of `up` and `server` share their parent's terminal.
          const hasOwnTerminal = isatty(STDOUT) && process.send === undefined;
          const running = await startNode({
            ...{ config, id, port, logger, isSupervised },
            cutFrom: options.cutFrom,
            assignmentLogLevel: hasOwnTerminal ? "info" : "debug",
          });
          followParent(running);
          reportVoters(running);
          return running;
        },
        logger,
        stopTimeoutMs: nodeStopMs(config),
      });
    });
}

/** Reloads the handlers when `up --watch` reports a code change, and passes on the checks of `server`. */
function followParent(node: RunningNode): void {
  const notifyParent = (fault: string | undefined): void => {
    const message: ChildMessage = { kind: "handlers-renewed", fault };
    process.send?.(message, () => undefined);
  };
  process.on("message", (message: ParentMessage) => {
    if (message.kind === "machine") {
      const response: ChildMessage = { kind: "advice", ...node.reportMachine(message.problems) };
      process.send?.(response, () => undefined);
    }
    if (message.kind !== "renew-handlers") return;
    node.reloadHandlers().then(
      () => notifyParent(undefined),
      (error: unknown) => notifyParent(reasonLineOf(error)),
    );
  });
}

/** `server` removes machines from its Sentinel according to the voters. */
function reportVoters({ raft }: Pick<RunningNode, "raft">): void {
  const notifyParent = (): void => {
    const { voters, outgoing } = raft.status().membership;
    const addresses = [...voters, ...outgoing].map(({ address }) => address);
    const message: ChildMessage = { kind: "voters", addresses };
    process.send?.(message, () => undefined);
  };
  raft.onMembership(notifyParent);
  notifyParent();
}

export function serverCommand(): Command {
  return baseCommand("server", "run one machine of a mesh: its node, gateway, Redis and Sentinel")
    .option("--data <folder>", "directory for the Raft log and Redis data")
    .action(async (options: ServerOptions) => {
      // Imported lazily because client commands do not need it.
      const { server } = await import("../../foreground/run-server.js");
      await server(options);
    });
}

// Defines the options of `taskmesh up`.

export function upCommand(): Command {
  return baseCommand("up", "run Redis, the nodes and the gateway locally until Ctrl+C")
    .option("--nodes <count>", "nodes to start")
    .option("--data <folder>", "directory for Raft logs and Redis data")
    .option("--watch", "reload worker.handlers when its code changes")
    .option("--no-restart", "do not restart processes that exit")
    .option("--json", "print the addresses as one line of JSON")
    .addOption(
      new Option(
        "--temporary",
        "run a disposable mesh on free ports until standard input closes (default: one node)",
      ).conflicts(["data", "watch"]),
    )
    .action(async (options: UpOptions & { readonly temporary?: boolean }) => {
      if (options.temporary === true) {
        const { runTemporaryMesh } = await import("../../foreground/temporary-mesh.js");
        const count = integerParser("--nodes", 1, MAX_TEMPORARY_NODES)(options.nodes ?? "1");
        await runTemporaryMesh(options.config, count);
        return;
      }
      // Imported lazily because client commands do not need it.
      const { up } = await import("../../foreground/run-up.js");
      await up(options);
    });
}
