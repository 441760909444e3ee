// Creates registries with short timings for tests, and closes them all when a test ends.
import { pino } from "pino";
import { afterAll, afterEach, beforeAll, beforeEach } from "vitest";
import type { NodeRecord } from "../../../../src/platform/discovery/records.js";
import { Registry, type RegistryOptions } from "../../../../src/platform/discovery/registry.js";
import type {
  OwnMesh,
  RegistryWriter,
} from "../../../../src/platform/discovery/registry-writer.js";
import { RedisServer } from "../../../support/redis-server.js";

export const silentLogger = pino({ level: "silent" });

export function recordOf(id: string): Omit<NodeRecord, "meshId"> {
  return {
    id,
    address: `127.0.0.1:${50_000 + Number(id.slice(1))}`,
    concurrency: 20,
    labels: ["gpu"],
    types: ["process"],
    version: "0.1.0",
    host: "test",
    pid: process.pid,
    startedAtMs: 1_700_000_000_000,
    draining: false,
  };
}

export class RegistryHarness {
  readonly #url: string;
  readonly #registries: Registry[] = [];
  readonly #writers: RegistryWriter[] = [];

  constructor(url: string) {
    this.#url = url;
  }

  async registry(options: Partial<RegistryOptions> = {}): Promise<Registry> {
    const registry = new Registry({
      mesh: "test",
      redis: { endpoint: { url: this.#url }, commandTimeoutMs: 1_000 },
      logger: silentLogger,
      ttlMs: 1_500,
      heartbeatMs: 200,
      refreshMs: 300,
      missingGraceMs: 600,
      ...options,
    });
    this.#registries.push(registry);
    await registry.start();
    return registry;
  }

  async node(id: string, mesh?: OwnMesh): Promise<{ registry: Registry; writer: RegistryWriter }> {
    const registry = await this.registry();
    const writer = registry.createWriter(recordOf(id), mesh);
    this.#writers.push(writer);
    await writer.start();
    return { registry, writer };
  }

  async close(): Promise<void> {
    await Promise.all(this.#writers.map((writer) => writer.stop()));
    for (const registry of this.#registries) registry.close();
  }
}

/** Initialized before the file's first test. */
export interface RegistryFixture {
  readonly redis: RedisServer;
  /** The current test's harness. */
  readonly bench: RegistryHarness;
}

/** Starts one Redis for the test file, flushes it before each test and closes each test's registries. */
export function useRegistryFixture(): RegistryFixture {
  const fixture: { redis?: RedisServer; bench?: RegistryHarness } = {};
  beforeAll(async () => {
    fixture.redis = await RedisServer.start();
  });
  afterAll(() => fixture.redis?.stop());
  beforeEach(async () => {
    const { redis } = fixture as RegistryFixture;
    await redis.flush();
    fixture.bench = new RegistryHarness(redis.url);
  });
  afterEach(() => fixture.bench?.close());
  return fixture as RegistryFixture;
}
