// This machine's Redis or Sentinel: its process, its log and its control socket.
import type { Redis } from "ioredis";
import type { RedisAddress } from "../../platform/redis/endpoint.js";
import { serverEndpoint, withClient } from "../../platform/redis/sentinel.js";
import type { Logger } from "../../platform/telemetry/logger.js";
import { messageOf } from "../../tooling/exit.js";
import { ASK_TIMEOUT_MS } from "../children/probe.js";
import { SupervisedChild } from "../children/supervised-child.js";
import { readCertificateFiles } from "./certificates.js";
import { socketDirectives, socketEndpoint } from "./control-socket.js";
import type { Placement } from "./group-config.js";
import { type RedisProcess, redisSpec } from "./redis-process.js";
import type { ServerLog } from "./server-log.js";

export interface LocalServerOptions extends Omit<RedisProcess, "url" | "checkReadiness"> {
  readonly placement: Placement;
  readonly socketPath: string;
}

export class LocalServer {
  readonly name: RedisProcess["name"];
  readonly folder: string;
  readonly endpoint: RedisAddress;
  readonly child: SupervisedChild;
  readonly log: ServerLog;
  /** Identifies the certificate files that the process has loaded. */
  certificateDigest: string | undefined;

  constructor({ placement, socketPath, ...server }: LocalServerOptions, logger: Logger) {
    const { group } = placement;
    this.name = server.name;
    this.folder = server.folder;
    const password = server.name === "redis" ? group.password : group.sentinelPassword;
    this.endpoint = socketEndpoint(socketPath, password);
    const spec = redisSpec({
      ...server,
      url: serverEndpoint(group, placement[server.name]).url,
      secrets: [group.password, group.sentinelPassword],
      directives: async () => {
        const directives = await server.directives();
        // The files are read before the server reads them, so a change in between causes a reload.
        this.certificateDigest = group.tls && (await readCertificateFiles(group.tls)).digest;
        return [...socketDirectives(socketPath), ...directives];
      },
      // Unlike PING, this succeeds while Redis is loading its data.
      checkReadiness: () =>
        this.call((client) => client.info("server")).then(() => undefined, messageOf),
    });
    this.log = spec.log;
    this.child = new SupervisedChild(spec, logger);
  }

  /** Runs `use` on a new connection. */
  call<T>(use: (client: Redis) => Promise<T>, timeoutMs = ASK_TIMEOUT_MS): Promise<T> {
    return withClient(this.endpoint, timeoutMs, use);
  }
}
