// Starts the services of compose.yaml and its overlays with their real names, ports, commands and settings,
// each in its own network namespace.
import { readFileSync } from "node:fs";
import path from "node:path";
import { parse } from "yaml";
import { cliEntry, packageRoot } from "../../support/built-cli.js";
import { redisBinary } from "../../support/redis-server.js";
import type { Network, Settings } from "./network.js";

/** In start order, excluding services that need a profile. */
export const SERVICES = ["redis", "n1", "n2", "n3", "gateway"];

interface Service {
  readonly image?: string;
  readonly build?: string;
  readonly pull_policy?: string;
  readonly command?: string | readonly string[];
  readonly environment?: Readonly<Record<string, string | number>>;
}

/** @param files the Compose files. Each overrides the earlier ones, and their environments are merged. */
export function composeServices(...files: readonly string[]): ReadonlyMap<string, Service> {
  const services = new Map<string, Service>();
  for (const file of files) {
    const text = readFileSync(path.join(packageRoot, file), "utf8");
    const parsed = parse(text, { merge: true }) as {
      readonly services: Readonly<Record<string, Service>>;
    };
    for (const [name, service] of Object.entries(parsed.services)) {
      const previous = services.get(name);
      const environment = { ...previous?.environment, ...service.environment };
      services.set(name, { ...previous, ...service, environment });
    }
  }
  return services;
}

/** @param settings overrides for the service's environment */
export function startService(
  network: Network,
  name: string,
  { command = "", environment = {} }: Service = {},
  settings: Settings = {},
): void {
  const [program = "", ...args] = typeof command === "string" ? command.split(" ") : command;
  const commandLine =
    program === "redis-server"
      ? [redisBinary(), ...args, "--protected-mode", "no"]
      : [process.execPath, cliEntry, program, ...args];
  const variables = Object.entries(environment)
    .map(([key, value]) => [key, String(value)] as const)
    // Skip variables that Compose interpolates from the caller's environment.
    .filter(([, value]) => !value.startsWith("${"));
  const data = { TASKMESH_DATA: network.dataDirOf(name) };
  network.start(name, commandLine, { ...Object.fromEntries(variables), ...data, ...settings });
}
