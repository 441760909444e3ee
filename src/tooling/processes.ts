// Inspects local processes through /proc, to find the owner of a port and the leftover processes of a mesh.
import { readdirSync, readFileSync, readlinkSync } from "node:fs";
import path from "node:path";

export interface ProcessInfo {
  readonly pid: number;
  /** Program and arguments. */
  readonly command: readonly string[];
}

/** A local socket that is bound to a port. */
interface PortSocket {
  readonly isListener: boolean;
  /** The socket's link target in /proc/<pid>/fd. A closed socket matches no process. */
  readonly link: string;
}

/** A connection that occupies a port as its local end, with no listener on it. */
export interface PortConnection {
  /** Undefined if the owner is unknown, or if the connection is closed and in TIME_WAIT. */
  readonly process: ProcessInfo | undefined;
}

const LISTENING = "0A";
/** The entry script and subcommands of the processes that `up` starts. */
const ENTRY_SCRIPT = "child.js";
const MESH_SUBCOMMANDS: readonly string[] = ["node", "gateway"];

/** The process that listens on a port. Undefined if unknown, as for another user's process. */
export function listenerOn(port: number): ProcessInfo | undefined {
  return ownerOf(socketsOf(port).filter(({ isListener }) => isListener));
}

/** The connection that occupies a port. Undefined if there is none, or if the port has a listener. */
export function connectionOn(port: number): PortConnection | undefined {
  const sockets = socketsOf(port);
  if (sockets.length === 0 || sockets.some(({ isListener }) => isListener)) return undefined;
  return { process: ownerOf(sockets) };
}

/** Describes the process or connection that uses a port. Undefined if unknown. */
export function describePortOwner(port: number): string | undefined {
  const listener = listenerOn(port);
  if (listener !== undefined) return describeProcess(listener);
  const connection = connectionOn(port);
  if (connection === undefined) return undefined;
  const { process } = connection;
  return process === undefined
    ? "a closed connection"
    : `a connection of ${describeProcess(process)}`;
}

/** Nodes and gateways that an `up` started for this data folder. */
export function processesOfMesh(dataDir: string): readonly ProcessInfo[] {
  return allProcesses().filter(({ pid, command }) => {
    const scriptIndex = command.findIndex((argument) => path.basename(argument) === ENTRY_SCRIPT);
    const subcommand = scriptIndex < 0 ? undefined : command[scriptIndex + 1];
    if (subcommand === undefined || !MESH_SUBCOMMANDS.includes(subcommand)) return false;
    return readText(`/proc/${pid}/environ`).split("\0").includes(`TASKMESH_DATA=${dataDir}`);
  });
}

/** Describes a process for messages. */
export function describeProcess({ pid, command }: ProcessInfo): string {
  return `pid ${pid} (${command.join(" ")})`;
}

/** Parses /proc/net/tcp (see proc(5)): hexadecimal address and port, state, and socket inode. */
function socketsOf(port: number): PortSocket[] {
  const hexPort = port.toString(16).toUpperCase().padStart(4, "0");
  return ["tcp", "tcp6"].flatMap((table) => {
    const [, ...rows] = readText(`/proc/net/${table}`).trim().split("\n");
    return rows.flatMap((row): PortSocket[] => {
      const fields = row.trim().split(/\s+/);
      if (fields[1]?.endsWith(`:${hexPort}`) !== true) return [];
      return [{ isListener: fields[3] === LISTENING, link: `socket:[${fields[9] ?? ""}]` }];
    });
  });
}

function ownerOf(sockets: readonly PortSocket[]): ProcessInfo | undefined {
  if (sockets.length === 0) return undefined;
  const links = new Set(sockets.map(({ link }) => link));
  return allProcesses().find(({ pid }) => {
    const folder = `/proc/${pid}/fd`;
    return listDirectory(folder).some((fd) => links.has(linkTarget(path.join(folder, fd))));
  });
}

function allProcesses(): ProcessInfo[] {
  const pids = listDirectory("/proc").filter((name) => /^\d+$/.test(name));
  return pids.flatMap((pid) => {
    const command = readText(`/proc/${pid}/cmdline`)
      .split("\0")
      .filter((argument) => argument !== "");
    return command.length === 0 ? [] : [{ pid: Number(pid), command }];
  });
}

const readText = (file: string): string => readOr("", () => readFileSync(file, "utf8"));
const listDirectory = (folder: string): string[] => readOr([], () => readdirSync(folder));
const linkTarget = (link: string): string => readOr("", () => readlinkSync(link));

/** A file may be missing or unreadable, for example because the process has just exited. */
function readOr<T>(fallback: T, read: () => T): T {
  try {
    return read();
  } catch {
    return fallback;
  }
}

export function killQuietly(pid: number | undefined, signal: NodeJS.Signals = "SIGKILL"): void {
  if (pid === undefined) return;
  try {
    process.kill(pid, signal);
  } catch {
    // The process has already exited.
  }
}
