// Discovers node addresses from the registry in Redis. It disconnects after each read, so an application keeps
// no Redis connection.
import { setTimeout as sleep } from "node:timers/promises";
import { shownValue } from "../../contract/input/secret-text.js";
import { redis as redisSection } from "../../platform/config/redis-schema.js";
import { Registry } from "../../platform/discovery/registry.js";
import { endpointOf, formatEndpoint } from "../../platform/redis/endpoint.js";
import { invalidField } from "../../rpc/calls/client-errors.js";
import { LOOKUP_TIMEOUT_MS } from "./fixed-limits.js";
import type { FindNodes } from "./discovered-nodes.js";
import { requireString } from "../../rpc/calls/option-rules.js";

const DEFAULT_MESH = "taskmesh";

/** Redis connection options (as in the `redis` config section) and the mesh name. */
export interface RegistryAddress {
  /** Name of the mesh in its configuration. Default `taskmesh`. */
  readonly mesh?: string | undefined;
  readonly url?: string | undefined;
  /** `host:port` of the Redis Sentinels. Use instead of `url`. */
  readonly sentinels?: readonly string[] | undefined;
  /** Name of the Sentinel group. Default `mymaster`. */
  readonly name?: string | undefined;
  readonly username?: string | undefined;
  readonly password?: string | undefined;
  readonly database?: number | undefined;
  readonly sentinelUsername?: string | undefined;
  readonly sentinelPassword?: string | undefined;
}

/** @throws RefusedError "invalid_field" */
export function registryLookup(location: string | RegistryAddress): FindNodes {
  const { mesh = DEFAULT_MESH, ...redisOptions } =
    typeof location === "string" ? { url: location } : location;
  requireString("registry.mesh", mesh);
  const section = redisSection.safeParse(redisOptions);
  if (!section.success) {
    const [issue] = section.error.issues;
    const path = ["registry", ...(issue?.path ?? [])].join(".");
    throw invalidField(path, issue?.message ?? "is invalid", section.error);
  }
  // The Sentinels may be those of `taskmesh server`, which announce IP addresses.
  const endpoint = endpointOf({ redis: { ...section.data, supervised: true }, mesh });
  if (endpoint === undefined) throw invalidField("registry", "must have url or sentinels");
  const ignore = (): void => undefined;
  const logger = { debug: ignore, info: ignore, warn: ignore, error: ignore };
  const redis = { endpoint, commandTimeoutMs: LOOKUP_TIMEOUT_MS };
  return async () => {
    const registry = new Registry({ mesh, redis, logger });
    try {
      await Promise.race([registry.start(), sleep(LOOKUP_TIMEOUT_MS, undefined, { ref: false })]);
      const { watch } = registry;
      const nodes = new Map((watch.formation?.members ?? []).map((node) => [node.id, node]));
      for (const node of watch.records()) nodes.set(node.id, node);
      if (nodes.size > 0) return [...nodes.values()];
      const registryName = `the registry at ${formatEndpoint(endpoint)}`;
      throw new Error(
        watch.redisReachable
          ? `${registryName} has no nodes of a mesh called ${shownValue(mesh)}`
          : `${registryName} cannot be read: ${watch.redisError ?? "no response"}`,
      );
    } finally {
      registry.close();
    }
  };
}
