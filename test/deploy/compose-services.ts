// The services of compose.yaml, and of what is laid over it, with their names, ports, command lines and settings, each with a
// network of its own.
import { readFileSync } from "node:fs";
import path from "node:path";
import { parse } from "yaml";
import { cliEntry, packageRoot } from "../cli/built-cli.js";
import { redisBinary } from "../support/redis-server.js";
import type { Network, Settings } from "./network.js";

/** Without the profile; in the order in which they start. */
export const SERVICES = ["redis", "n1", "n2", "n3", "gateway"];

interface Service {
  readonly image?: string;
  readonly build?: string;
  readonly pull_policy?: string;
  readonly command?: string | readonly string[];
  readonly environment?: Readonly<Record<string, string | number>>;
}

/** @param files each laid over those before it, as far as the environment goes */
export function composeServices(...files: readonly string[]): ReadonlyMap<string, Service> {
  const services = new Map<string, Service>();
  for (const file of files) {
    const text = readFileSync(path.join(packageRoot, file), "utf8");
    const read = parse(text, { merge: true }) as {
      readonly services: Readonly<Record<string, Service>>;
    };
    for (const [name, service] of Object.entries(read.services)) {
      const before = services.get(name);
      const environment = { ...before?.environment, ...service.environment };
      services.set(name, { ...before, ...service, environment });
    }
  }
  return services;
}

/** @param settings in the place of its own */
export function startService(
  network: Network,
  name: string,
  { command = "", environment = {} }: Service = {},
  settings: Settings = {},
): void {
  const [program = "", ...args] = typeof command === "string" ? command.split(" ") : command;
  const line =
    program === "redis-server"
      ? [redisBinary(), ...args, "--protected-mode", "no"]
      : [process.execPath, cliEntry, program, ...args];
  const own = Object.entries(environment)
    .map(([key, value]) => [key, String(value)] as const)
    // What whoever calls compose may set is not set.
    .filter(([, value]) => !value.startsWith("${"));
  const data = { TASKMESH_DATA: network.diskOf(name) };
  network.start(name, line, { ...Object.fromEntries(own), ...data, ...settings });
}
