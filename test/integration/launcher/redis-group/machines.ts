// The Redis and Sentinel of machines on loopback addresses, supervised in this process from the folders that `init`
// writes. They have no nodes.
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { pino } from "pino";
import { expect, type TestContext } from "vitest";
import { writeDeployment } from "../../../../src/cli/init/deployment.js";
import { withSettings } from "../../../../src/cli/init/machine-config.js";
import { placementOf } from "../../../../src/launcher/redis/group-config.js";
import { GroupMaintenance } from "../../../../src/launcher/redis/group-maintenance.js";
import { GroupMember } from "../../../../src/launcher/redis/group-member.js";
import { findRedisServer } from "../../../../src/launcher/redis/redis-server.js";
import type { SupervisorProblem } from "../../../../src/contract/fitness.js";
import { loadConfig } from "../../../../src/platform/config/load.js";
import type { Config } from "../../../../src/platform/config/schema.js";
import { plainEnvironment } from "../../../support/built-cli.js";
import { freePorts } from "../../../support/free-ports.js";

export const POLL = { timeout: 90_000, interval: 100 };

export class Machine {
  readonly config: Config;
  readonly host: string;
  /** The supervisor's log. */
  readonly lines: string[] = [];
  program = findRedisServer() ?? "";
  #running: { member: GroupMember; maintenance: GroupMaintenance } | undefined;
  #abort = new AbortController();

  constructor(readonly folder: string) {
    this.config = loadConfig({ file: path.join(folder, "cluster.config.json"), env: {} }).config;
    this.host = this.config.nodes.host;
  }

  get member(): GroupMember {
    if (this.#running === undefined) throw new Error(`${this.host} was never started`);
    return this.#running.member;
  }

  get redisFolder(): string {
    return path.join(this.config.nodes.dataDir, "redis");
  }

  async start(): Promise<void> {
    const report = (line: string): void => void this.lines.push(line);
    const logger = pino({}, { write: report });
    const member = await GroupMember.create({
      ...{ placement: placementOf(this.config), dataDir: this.config.nodes.dataDir },
      ...{ program: this.program, env: plainEnvironment(), restart: true, report, logger },
    });
    const { eraseWithinMs } = this.config.retention;
    const maintenance = new GroupMaintenance({
      member,
      voterHosts: () => [],
      eraseWithinMs,
      logger,
    });
    this.#running = { member, maintenance };
    this.#abort = new AbortController();
    await member.start();
    void maintenance.run(this.#abort.signal);
  }

  async stop(): Promise<void> {
    this.#abort.abort();
    await this.member.announceStop();
    await this.member.stop();
  }

  async kill(): Promise<void> {
    this.#abort.abort();
    await this.#running?.member.kill();
  }

  /** Without the advice about the host, which depends on where the tests run. */
  problems(): SupervisorProblem[] {
    return (this.#running?.maintenance.problems() ?? []).filter(({ part }) => part !== "host");
  }

  messages(): string {
    return this.problems()
      .map(({ message }) => message)
      .join("\n");
  }

  redis(command: string, ...args: (string | number)[]): Promise<unknown> {
    return this.member.redis.call((client) => client.call(command, ...args), POLL.timeout);
  }

  /** A field of INFO. */
  async info(name: string): Promise<string | undefined> {
    return new RegExp(`^${name}:(.*?)\\r$`, "m").exec(String(await this.redis("INFO")))?.[1];
  }
}

/** Writes the folders. The machines are killed and the folders removed after the test. */
export async function createMachines(context: TestContext, count: number, prefix = "taskmesh-") {
  if (findRedisServer() === undefined) context.skip("redis-server is missing");
  if (process.platform !== "linux") context.skip("only Linux has several loopback addresses");
  const directory = mkdtempSync(path.join(tmpdir(), prefix));
  const hosts = Array.from({ length: count }, (_, index) => `127.0.0.${index + 2}`);
  const request = { directory, hosts, mesh: undefined, redisUrl: undefined, refresh: true };
  const [port, sentinelPort] = await freePorts(2);
  const sentinels = hosts.map((host) => `${host}:${sentinelPort}`);
  const machines = (await writeDeployment(request)).machines.map(({ folder }) => {
    const file = path.join(folder, "cluster.config.json");
    const settings = { "redis.port": port, "redis.sentinels": sentinels };
    writeFileSync(file, withSettings(readFileSync(file, "utf8"), settings));
    return new Machine(folder);
  });
  context.onTestFailed(() => {
    for (const { host, lines } of machines) process.stderr.write([host, ...lines, ""].join("\n"));
  });
  context.onTestFinished(async () => {
    await Promise.all(machines.map((machine) => machine.kill()));
    rmSync(directory, { recursive: true, force: true });
  });
  return { directory, machines: machines as [Machine, Machine, Machine] };
}

export async function startAll(machines: readonly Machine[]): Promise<void> {
  await Promise.all(machines.map((machine) => machine.start()));
  await expectWorking(machines);
}

/** Waits until no machine reports a problem, and each Sentinel knows the others. */
export async function expectWorking(machines: readonly Machine[]): Promise<void> {
  const stateOf = async (machine: Machine) => {
    const { name } = machine.member.placement.group;
    const peers = await machine.member.sentinel
      .call((sentinel) => sentinel.call("SENTINEL", "SENTINELS", name))
      .catch(() => []);
    return { problems: machine.messages(), peers: (peers as unknown[]).length };
  };
  await expect
    .poll(() => Promise.all(machines.map(stateOf)), POLL)
    .toEqual(machines.map(() => ({ problems: "", peers: machines.length - 1 })));
}
