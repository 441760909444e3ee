// `taskmesh probe`: checks the local node or gateway, for container health checks and scripts. It prints
// nothing on success, and the exit code is the result.
import type { Command } from "commander";
import type { Config } from "../../../platform/config/schema.js";
import { baseCommand, type CommonOptions, configOf } from "../../context.js";
import { ExitError } from "../../../tooling/exit.js";
import { gatewayClient } from "../../../tooling/gateway-client.js";
import { channelOf, fetchOf } from "../../../tooling/credentials.js";
import { gatewayUrl, nodeAddress } from "../../../tooling/local-addresses.js";
import { withProgress } from "../../terminal/progress.js";

/** By default, Docker allows a health check 30 s and the kubelet allows 1 s. */
const TIMEOUT_MS = 5_000;
/** A node that is waiting for a leader is alive but not ready to serve clients. */
const HEALTH_SERVICES = { alive: "raft.v1.RaftService", ready: "" } as const;

type Component = "node" | "gateway";

interface ProbeOptions extends CommonOptions {
  readonly part?: Component;
  readonly ready?: boolean;
}

export function probeCommand(): Command {
  return baseCommand(
    "probe",
    "check that the local node or gateway is alive; the exit code is the result",
  )
    .choice("--part <part>", "component to check (default: whichever is listening)", [
      "node",
      "gateway",
    ])
    .option("--ready", "also check readiness: it has a leader and is not shutting down")
    .action((options: ProbeOptions) =>
      withProgress("waiting for a response", () => probe(options)),
    );
}

async function probe(options: ProbeOptions): Promise<void> {
  const { config } = configOf(options);
  const component = options.part ?? (await detectComponent(config));
  const checksReadiness = options.ready === true;
  if (component === "gateway") {
    const gateway = gatewayClient(gatewayUrl(config), fetchOf(config));
    await gateway.call(checksReadiness ? "/health/ready" : "/health/live");
  } else await probeNode(config, checksReadiness ? HEALTH_SERVICES.ready : HEALTH_SERVICES.alive);
}

/** Detects whether a node or a gateway runs here. A container runs only one of them. */
async function detectComponent(config: Config): Promise<Component> {
  const { connect } = await import("node:net");
  const url = new URL(gatewayUrl(config));
  const host = url.hostname.replace(/^\[|\]$/g, "");
  return new Promise((resolve) => {
    const socket = connect({ host, port: config.gateway.port });
    const settle = (component: Component) => () => {
      socket.destroy();
      resolve(component);
    };
    socket.once("connect", settle("gateway")).once("error", settle("node"));
    socket.setTimeout(TIMEOUT_MS, settle("node"));
  });
}

/** @throws ExitError if the node does not respond with SERVING */
async function probeNode(config: Config, service: string): Promise<void> {
  const { methodNamed, callOnce } = await import("../../connect/grpc-call.js");
  const address = nodeAddress(config, config.nodes.grpcPort);
  const method = methodNamed("grpc.health.v1.Health/Check");
  const node = { address, channel: await channelOf(config) };
  const response = await callOnce(node, method, { service }, TIMEOUT_MS);
  const status = "status" in response ? String(response.status) : "";
  if (status !== "SERVING") throw new ExitError(`the node at ${address} reports ${status}`);
}
