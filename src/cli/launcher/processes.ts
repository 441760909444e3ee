// Other processes of this machine, where /proc tells: who listens on a port, and who is left of a mesh.
import { readdirSync, readFileSync, readlinkSync } from "node:fs";
import path from "node:path";

/** A process as the system has it. */
export interface OtherProcess {
  readonly pid: number;
  /** Program and arguments. */
  readonly command: readonly string[];
}

/** A socket of this machine that has a port. */
interface PortSocket {
  readonly isListener: boolean;
  /** As the system shows it among what a process has open; none has what its process has closed. */
  readonly link: string;
}

/** What keeps a port that nobody listens on: a connection that was given it as its own end. */
export interface PortConnection {
  /** Undefined where the connection is closed, and the system keeps the port for a minute yet, or does not tell. */
  readonly process: OtherProcess | undefined;
}

const LISTENING = "0A";
/** What `up` runs in processes of its own, and by which script. */
const ENTRY_SCRIPT = "child.js";
const PARTS_OF_MESH: readonly string[] = ["node", "gateway"];

/** Who listens on a port; undefined where the system does not tell, as for processes of other users. */
export function listenerOn(port: number): OtherProcess | undefined {
  return ownerOf(socketsOf(port).filter(({ isListener }) => isListener));
}

/** The connection that keeps a port; undefined where somebody listens on it, or there is none. */
export function connectionOn(port: number): PortConnection | undefined {
  const sockets = socketsOf(port);
  if (sockets.length === 0 || sockets.some(({ isListener }) => isListener)) return undefined;
  return { process: ownerOf(sockets) };
}

/** Who has a port, for people; undefined where the system does not tell. */
export function holderOf(port: number): string | undefined {
  const listener = listenerOn(port);
  if (listener !== undefined) return processLine(listener);
  const connection = connectionOn(port);
  if (connection === undefined) return undefined;
  const { process } = connection;
  return process === undefined ? "a closed connection" : `a connection of ${processLine(process)}`;
}

/** Nodes and gateways that an `up` started for this data folder. */
export function processesOfMesh(dataDir: string): readonly OtherProcess[] {
  return allProcesses().filter(({ pid, command }) => {
    const script = command.findIndex((part) => path.basename(part) === ENTRY_SCRIPT);
    const part = script < 0 ? undefined : command[script + 1];
    if (part === undefined || !PARTS_OF_MESH.includes(part)) return false;
    return textOf(`/proc/${pid}/environ`).split("\0").includes(`TASKMESH_DATA=${dataDir}`);
  });
}

/** How a process is named to people. */
export function processLine({ pid, command }: OtherProcess): string {
  return `pid ${pid} (${command.join(" ")})`;
}

/** proc(5), /proc/net/tcp: address and port in hexadecimal, state, and the inode of the socket. */
function socketsOf(port: number): PortSocket[] {
  const hexPort = port.toString(16).toUpperCase().padStart(4, "0");
  return ["tcp", "tcp6"].flatMap((table) => {
    const [, ...rows] = textOf(`/proc/net/${table}`).trim().split("\n");
    return rows.flatMap((row): PortSocket[] => {
      const fields = row.trim().split(/\s+/);
      if (fields[1]?.endsWith(`:${hexPort}`) !== true) return [];
      return [{ isListener: fields[3] === LISTENING, link: `socket:[${fields[9] ?? ""}]` }];
    });
  });
}

function ownerOf(sockets: readonly PortSocket[]): OtherProcess | undefined {
  if (sockets.length === 0) return undefined;
  const links = new Set(sockets.map(({ link }) => link));
  return allProcesses().find(({ pid }) => {
    const folder = `/proc/${pid}/fd`;
    return entriesOf(folder).some((fd) => links.has(linkTarget(path.join(folder, fd))));
  });
}

function allProcesses(): OtherProcess[] {
  const pids = entriesOf("/proc").filter((name) => /^\d+$/.test(name));
  return pids.flatMap((pid) => {
    const command = textOf(`/proc/${pid}/cmdline`)
      .split("\0")
      .filter((part) => part !== "");
    return command.length === 0 ? [] : [{ pid: Number(pid), command }];
  });
}

/** Empty where there is none, or none that this process may read: it may have ended a moment ago. */
function textOf(file: string): string {
  try {
    return readFileSync(file, "utf8");
  } catch {
    return "";
  }
}

function entriesOf(folder: string): string[] {
  try {
    return readdirSync(folder);
  } catch {
    return [];
  }
}

function linkTarget(link: string): string {
  try {
    return readlinkSync(link);
  } catch {
    return "";
  }
}
