// The Unix sockets through which `server` controls its Redis and Sentinel. They work with any certificate.
import { once } from "node:events";
import { rmSync } from "node:fs";
import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import type { RedisAddress } from "../../platform/redis/endpoint.js";
import type { Directive } from "./redis-process.js";

/** `sun_path` has 108 bytes on Linux and 104 on macOS, including the terminator. */
const MAX_PATH_BYTES = 103;
const SOCKET_FILE = "control.sock";
const TEMPORARY_PREFIX = "taskmesh-";
/** The characters that mkdtemp appends. */
const TEMPORARY_SUFFIX = "XXXXXX";

/**
 * Chooses the socket's path: in the server's folder, or in a private temporary one if that path is too long or its
 * file system has no sockets.
 */
export async function chooseSocketPath(folder: string): Promise<string> {
  const fits = (parent: string): boolean =>
    Buffer.byteLength(path.join(parent, SOCKET_FILE)) <= MAX_PATH_BYTES;
  await mkdir(folder, { recursive: true });
  const preferred = path.join(folder, SOCKET_FILE);
  if (fits(folder) && (await canListen(preferred))) return preferred;
  const base = fits(path.join(tmpdir(), TEMPORARY_PREFIX + TEMPORARY_SUFFIX)) ? tmpdir() : "/tmp";
  const temporary = await mkdtemp(path.join(base, TEMPORARY_PREFIX));
  process.once("exit", () => rmSync(temporary, { recursive: true, force: true }));
  return path.join(temporary, SOCKET_FILE);
}

export function socketDirectives(socketPath: string): Directive[] {
  return [
    ["unixsocket", socketPath],
    ["unixsocketperm", 600],
  ];
}

/** ioredis takes its options from a URL's query, and prefers `path` to the host. */
export function socketEndpoint(socketPath: string, password: string | undefined): RedisAddress {
  return { url: `redis://localhost?path=${encodeURIComponent(socketPath)}`, password };
}

async function canListen(socketPath: string): Promise<boolean> {
  await rm(socketPath, { force: true });
  const server = createServer().listen(socketPath);
  try {
    await once(server, "listening");
  } catch {
    return false;
  }
  await once(server.close(), "close");
  return true;
}
