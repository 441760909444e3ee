// `taskmesh gateway`: runs the mesh's HTTP gateway in this process.
import type { Command } from "commander";
import { baseCommand, type CommonOptions, serverConfigOf, flagOverride } from "../../context.js";
import { processControl } from "../../launcher/process-requests.js";
import { GATEWAY_STOP_MS } from "../../launcher/shutdown.js";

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
      const { hostComponent } = await import("../../launcher/hosted.js");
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
