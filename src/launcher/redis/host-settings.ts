// Checks the kernel settings that Redis's administration guide asks for. A file that cannot be read, as on macOS,
// leads to no advice.
import { readFile } from "node:fs/promises";

/** The defaults of `tcp-backlog` and `maxclients`. */
const TCP_BACKLOG = 511;
const MAX_CLIENTS = 10_000;
/** Redis needs this many files in addition to its clients. */
const RESERVED_FILES = 32;

export interface HostSettings {
  readonly overcommit: string;
  readonly hugePages: string;
  /** /proc/<pid>/status of Redis. */
  readonly processStatus: string;
  readonly somaxconn: string;
}

export async function readHostSettings(redisPid: number): Promise<HostSettings> {
  const read = async (file: string): Promise<string> =>
    (await readFile(file, "utf8").catch(() => "")).trim();
  return {
    overcommit: await read("/proc/sys/vm/overcommit_memory"),
    hugePages: await read("/sys/kernel/mm/transparent_hugepage/enabled"),
    processStatus: await read(`/proc/${redisPid}/status`),
    somaxconn: await read("/proc/sys/net/core/somaxconn"),
  };
}

/** @param maxClients as Redis reports it. Redis raises its own limit on open files, and lowers this if it cannot. */
export function hostAdvice(settings: HostSettings, maxClients: number): string[] {
  const { overcommit, hugePages, processStatus, somaxconn } = settings;
  const advice: string[] = [];
  if (overcommit !== "" && overcommit !== "1") {
    advice.push(
      `vm.overcommit_memory is ${overcommit}, so Redis may be unable to fork for a replica or a rewrite; set it to 1 with sysctl`,
    );
  }
  // Redis turns them off for its own process if the kernel lets it.
  if (hugePages.includes("[always]") && /^THP_enabled:\s*1/m.test(processStatus)) {
    advice.push(
      'transparent huge pages slow its Redis; write "madvise" to /sys/kernel/mm/transparent_hugepage/enabled',
    );
  }
  if (somaxconn !== "" && Number(somaxconn) < TCP_BACKLOG) {
    advice.push(
      `net.core.somaxconn is ${somaxconn}, so Redis may drop a burst of connections; set it to at least ${TCP_BACKLOG} with sysctl`,
    );
  }
  if (maxClients < MAX_CLIENTS) {
    advice.push(
      `the limit on open files allows its Redis only ${maxClients} clients; raise it (LimitNOFILE or ulimit -n) to at least ${MAX_CLIENTS + RESERVED_FILES}`,
    );
  }
  return advice;
}
