// The password of the Redis that `up` starts. Without one, every user of the machine could bypass authentication.
import { randomBytes } from "node:crypto";
import { existsSync, mkdirSync, readFileSync } from "node:fs";
import path from "node:path";
import { isLoopback } from "../../contract/input/host-port.js";
import type { Config } from "../../platform/config/schema.js";
import { readFailure, replaceFile } from "../../security/access/secret-files.js";
import { ExitError } from "../../tooling/exit.js";
import { readRedisInfo } from "./redis-info.js";

const PASSWORD_FILE = "password";
const PASSWORD_BYTES = 24;

/** Returns the password in the Redis folder. If the mesh authenticates its callers, a missing one is created. */
export function chooseRedisPassword(folder: string, { access, tls }: Config): string | undefined {
  const file = path.join(folder, PASSWORD_FILE);
  if (existsSync(file)) return readPassword(file);
  if (access.tokensFile === undefined && tls.folder === undefined) return undefined;
  const password = randomBytes(PASSWORD_BYTES).toString("hex");
  mkdirSync(folder, { recursive: true, mode: 0o700 });
  replaceFile(file, () => `${password}\n`);
  return password;
}

function readPassword(file: string): string {
  let password: string;
  try {
    password = readFileSync(file, "utf8").trim();
  } catch (error) {
    throw new ExitError(readFailure(file, error, "start again"));
  }
  if (password !== "") return password;
  throw new ExitError(`${file} is empty: write a password for Redis to it, or delete it`);
}

export function localRedisUrl(port: number, password: string | undefined): string {
  const login = password === undefined ? "" : `default:${encodeURIComponent(password)}@`;
  return `redis://${login}127.0.0.1:${port}`;
}

/**
 * `up` prints the URL of its Redis without the password. A node, gateway or command that is given that URL and has the
 * same data directory gets the password from there.
 */
export function withLocalRedisPassword(config: Config): Config {
  const { redis, nodes } = config;
  if (redis.url === undefined || redis.password !== undefined) return config;
  const url = completeLocalUrl(redis.url, nodes.dataDir);
  return url === redis.url ? config : { ...config, redis: { ...redis, url } };
}

function completeLocalUrl(text: string, dataDir: string): string {
  const url = new URL(text);
  if (!["", "***"].includes(url.password) || !isLoopback(url.hostname)) return text;
  const recorded = readRedisInfo(path.join(dataDir, "redis"))?.url ?? "";
  if (!URL.canParse(recorded)) return text;
  const { port, username, password } = new URL(recorded);
  if (password === "" || port !== (url.port || "6379")) return text;
  return Object.assign(url, { username, password }).href;
}
