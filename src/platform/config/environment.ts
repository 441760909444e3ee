// Environment variables that override the config file. Every setting has one: TASKMESH_ followed by its path in
// upper snake case. The most common ones also have a short name.
import { nearest } from "../../contract/input/nearest.js";
import { mayBeGarbled } from "../../contract/input/text-rule.js";
import type { ConfigFault } from "./errors.js";
import { configLeaves, type ConfigLeaf } from "./leaves.js";

/** The shape of `process.env`. */
export type Environment = Readonly<Record<string, string | undefined>>;

/** The value of one setting, from the environment or a flag. */
export interface Override {
  /** Name of the variable or flag, for messages. */
  readonly variable: string;
  readonly path: readonly string[];
  readonly value: unknown;
}

const PREFIX = "TASKMESH_";

// Short names. They take precedence if both forms are set.
const SHORT_NAMES: ReadonlyMap<string, string> = new Map([
  ["REDIS_URL", "redis.url"],
  ["TASKMESH_GRPC_PORT", "nodes.grpcPort"],
  ["TASKMESH_NODE_ID", "nodes.id"],
  ["TASKMESH_NODES", "nodes.count"],
  ["TASKMESH_DATA", "nodes.dataDir"],
]);

const BOOLEANS: ReadonlyMap<string, boolean> = new Map([
  ...["true", "yes", "on", "1"].map((word) => [word, true] as const),
  ...["false", "no", "off", "0"].map((word) => [word, false] as const),
]);

/** Log levels as Python and syslog name them. */
const LOG_LEVEL_ALIASES: ReadonlyMap<string, string> = new Map([
  ["warning", "warn"],
  ["critical", "fatal"],
]);

/** TASKMESH_ variables that are not part of the configuration. */
const OTHER_VARIABLES: ReadonlyMap<string, string> = new Map([
  ["TASKMESH_CONFIG", "config file to use if --config is omitted"],
  ["TASKMESH_FIGURES_FILE", "file to which `npm test` writes its results"],
  ["TASKMESH_USE_PROXY", "connect to nodes through the proxy that https_proxy names"],
  ["TASKMESH_CONNECTION_STRING", "nodes, token and CA for applications and commands"],
  ["TASKMESH_BULLMQ_COMPAT", "5 makes the BullMQ preload restore the API of BullMQ 5"],
  ["TASKMESH_BULLMQ_NAMESPACE", "separates BullMQ applications that share a mesh"],
  ["TASKMESH_BULLMQ_REDIS_QUEUES", "queues that the BullMQ preload leaves on Redis"],
  ["TASKMESH_TOKEN", "access token for commands"],
  ["TASKMESH_TOKEN_FILE", "file containing the access token"],
  ["TASKMESH_REDIS_SERVER", "redis-server or valkey-server to start if none is on PATH"],
]);

/** The variable of a leaf: `worker.leaseMs` → `TASKMESH_WORKER_LEASE_MS`. */
export function variableOf(path: readonly string[]): string {
  return (
    PREFIX + path.map((key) => key.replace(/([a-z0-9])([A-Z])/g, "$1_$2").toUpperCase()).join("_")
  );
}

/** Every variable that sets a leaf. Later ones take precedence. */
function leavesByVariable(): ReadonlyMap<string, ConfigLeaf> {
  const byPath = new Map(configLeaves.map((leaf) => [leaf.path.join("."), leaf]));
  const result = new Map(configLeaves.map((leaf) => [variableOf(leaf.path), leaf]));
  for (const [variable, path] of SHORT_NAMES) {
    const leaf = byPath.get(path);
    if (leaf === undefined) throw new Error(`${variable} does not name a setting`);
    result.set(variable, leaf);
  }
  return result;
}

/** Whether a value of TASKMESH_NODES holds addresses, for clients and workers, instead of a count. */
export function isAddressList(text: string): boolean {
  return text.includes(":");
}

/**
 * Reads the overrides; an empty variable counts as not set. Unknown TASKMESH_ names are faults,
 * unless `allowsUnknown` is set: then only likely misspellings are.
 */
export function readEnvironment(
  env: Environment,
  allowsUnknown = false,
): {
  overrides: Override[];
  faults: ConfigFault[];
} {
  const known = leavesByVariable();
  const links = serviceLinks(env);
  const overrides: Override[] = [];
  const encodingFaults: ConfigFault[] = [];
  for (const [variable, leaf] of known) {
    const text = env[variable];
    if (text === undefined || text === "" || links.has(variable)) continue;
    if (variable === "TASKMESH_NODES" && isAddressList(text)) continue;
    if (mayBeGarbled(text)) {
      encodingFaults.push({
        source: variable,
        problem: "is not valid UTF-8",
        remedy: "set it in UTF-8",
      });
    }
    overrides.push({ variable, path: leaf.path, value: valueOf(leaf, text) });
  }
  const names = [...known.keys(), ...OTHER_VARIABLES.keys()];
  const unknownFaults = Object.keys(env)
    .filter((variable) => variable.startsWith(PREFIX) && !names.includes(variable))
    .filter((variable) => !links.has(variable))
    .map((variable): ConfigFault => {
      const intended = suggestVariable(variable, names);
      return {
        source: variable,
        problem: "unknown variable",
        remedy:
          intended === undefined
            ? "unset it (see docs/reference/settings.md for valid names)"
            : `did you mean ${intended}?`,
      };
    });
  if (!allowsUnknown) return { overrides, faults: [...encodingFaults, ...unknownFaults] };
  // Compared without the prefix, which would make any two short names look alike.
  const suffixes = names.map((name) => name.replace(PREFIX, ""));
  const misspelled = unknownFaults.filter(
    ({ source }) => nearest(source.replace(PREFIX, ""), suffixes) !== undefined,
  );
  return { overrides, faults: [...encodingFaults, ...misspelled] };
}

// Text of the wrong type is passed on unchanged, so that the schema rejects it and names the variable.
function valueOf(leaf: ConfigLeaf, text: string): unknown {
  const word = text.trim().toLowerCase();
  switch (leaf.type) {
    case "integer":
    case "number":
      return /^-?\d+(\.\d+)?$/.test(text.trim()) ? Number(text) : text;
    case "boolean":
      return BOOLEANS.get(word) ?? text;
    case "list":
      return text
        .split(",")
        .map((item) => item.trim())
        .filter((item) => item !== "");
    case "object":
      try {
        return JSON.parse(text);
      } catch {
        return text;
      }
    case "string": {
      const intended = LOG_LEVEL_ALIASES.get(word) ?? word.replaceAll("_", "-");
      return leaf.choices.find((choice) => [word, intended].includes(choice.toLowerCase())) ?? text;
    }
  }
}

// Kubernetes injects variables for each service in a pod's namespace, unless `enableServiceLinks` is off. A
// service named taskmesh-gateway produces TASKMESH_GATEWAY_PORT=tcp://10.0.0.11:5000, which must be ignored.

const SERVICE_HOST = "_SERVICE_HOST";

/** The names of the variables that Kubernetes injected. */
function serviceLinks(env: Environment): ReadonlySet<string> {
  const services = Object.keys(env)
    .filter((name) => name.endsWith(SERVICE_HOST))
    .map((name) => name.slice(0, -SERVICE_HOST.length))
    .filter((service) => env[`${service}_SERVICE_PORT`] !== undefined);
  const links = Object.keys(env).filter((name) =>
    services.some((service) => isServiceLink(name, service, env[name] ?? "")),
  );
  return new Set(links);
}

function isServiceLink(name: string, service: string, value: string): boolean {
  if (!name.startsWith(`${service}_`)) return false;
  const rest = name.slice(service.length + 1);
  // A port that the user set is a number, and is kept.
  if (rest === "PORT") return /^(tcp|udp|sctp):\/\//.test(value);
  return /^(SERVICE_HOST|SERVICE_PORT(_[A-Z0-9_]+)?|PORT_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)$/.test(
    rest,
  );
}

/**
 * Finds a misspelled name, or one with its section left out. The shared prefix does not count as similarity.
 */
function suggestVariable(variable: string, names: readonly string[]): string | undefined {
  const suffix = variable.slice(PREFIX.length);
  const suffixes = names
    .filter((name) => name.startsWith(PREFIX))
    .map((name) => name.slice(PREFIX.length));
  const intended =
    suffixes.find((name) => name === `GATEWAY_${suffix}`) ??
    nearest(suffix, suffixes) ??
    suffixes.find((name) => name.endsWith(`_${suffix}`));
  return intended === undefined ? undefined : PREFIX + intended;
}
