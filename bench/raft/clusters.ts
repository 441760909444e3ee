// Starts the two compared clusters: three processes of this Raft and three of etcd, each with its own data
// directory.
import { createServer } from "node:net";
import path from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { startProgram, BenchProcess } from "./processes.js";
import type { Load, Measurement } from "./measure.js";

export interface Cluster {
  measure(load: Load): Promise<Measurement>;
  stop(): Promise<void>;
}

const IDS = ["a", "b", "c"];
const ETCD_ATTEMPTS = 100;
const ETCD_RETRY_MS = 100;

export interface Directories {
  /** The directory of the compiled benchmark programs. */
  readonly programs: string;
  /** An empty directory. */
  readonly data: string;
}

/** `proposer` is either the leader itself or a client in a separate process. */
export async function startTaskmesh(
  { programs, data }: Directories,
  proposer: "leader" | "client",
): Promise<Cluster> {
  const program = path.join(programs, "bench/raft/member.js");
  const profile = process.env["BENCH_PROFILE"];
  const flags = profile === undefined ? [] : ["--cpu-prof", `--cpu-prof-dir=${profile}`];
  const members = IDS.map(
    (id) => new BenchProcess(program, [id, path.join(data, id), ...IDS], flags),
  );
  const addresses: Record<string, string> = {};
  for (const [at, member] of members.entries()) {
    addresses[IDS[at] ?? ""] = (await member.receive("listening")).address;
  }
  for (const member of members) member.send({ kind: "peers", addresses });
  const elections = members.map(async (member, at) => {
    await member.receive("leads");
    return { member, address: addresses[IDS[at] ?? ""] ?? "" };
  });
  for (const member of elections) member.catch(() => undefined);
  const { member: leader, address } = await Promise.race(elections);
  if (proposer === "leader") return clusterOf(leader, members);
  const client = new BenchProcess(path.join(programs, "bench/raft/client.js"), []);
  client.send({ kind: "connect", address });
  await client.receive("connected");
  return clusterOf(client, [client, ...members]);
}

function clusterOf(proposer: BenchProcess, processes: readonly BenchProcess[]): Cluster {
  return {
    measure: (load) => proposer.measure(load),
    stop: async () => {
      await Promise.all(processes.map((member) => member.stop()));
    },
  };
}

/** Runs `etcd` from PATH and connects the client to the leader. */
export async function startEtcd({ programs, data }: Directories): Promise<Cluster> {
  const ports = await freePorts(2 * IDS.length);
  const url = (at: number) => `http://127.0.0.1:${ports[at] ?? 0}`;
  const cluster = IDS.map((id, at) => `${id}=${url(2 * at)}`).join(",");
  const stops = IDS.map((id, at) =>
    startProgram("etcd", [
      ...["--name", id, "--data-dir", path.join(data, id), "--log-level", "error"],
      ...["--initial-cluster", cluster, "--initial-cluster-state", "new"],
      ...["--listen-peer-urls", url(2 * at), "--initial-advertise-peer-urls", url(2 * at)],
      ...["--listen-client-urls", url(2 * at + 1), "--advertise-client-urls", url(2 * at + 1)],
    ]),
  );
  const client = new BenchProcess(path.join(programs, "bench/raft/etcd-client.js"), []);
  const etcdCluster = {
    measure: (load: Load) => client.measure(load),
    stop: async () => {
      await client.stop();
      await Promise.all(stops.map((stop) => stop()));
    },
  };
  try {
    await connectToLeader(
      client,
      IDS.map((_, at) => url(2 * at + 1).replace("http://", "")),
    );
    return etcdCluster;
  } catch (error) {
    await etcdCluster.stop();
    throw error;
  }
}

async function connectToLeader(client: BenchProcess, addresses: readonly string[]): Promise<void> {
  for (let attempt = 0; attempt < ETCD_ATTEMPTS; attempt += 1) {
    const address = addresses[attempt % addresses.length] ?? "";
    if (await isListening(address)) {
      client.send({ kind: "connect", address });
      if ((await client.receive("connected")).leads) return;
    }
    await delay(ETCD_RETRY_MS);
  }
  throw new Error("etcd elected no leader");
}

async function isListening(address: string): Promise<boolean> {
  try {
    await fetch(`http://${address}/health`);
    return true;
  } catch {
    return false;
  }
}

/** Returns distinct ports that were free when checked. */
async function freePorts(count: number): Promise<readonly number[]> {
  const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
  const ports: number[] = [];
  for (const server of servers) {
    if (!server.listening) await new Promise((resolve) => server.once("listening", resolve));
    const socketAddress = server.address();
    if (socketAddress !== null && typeof socketAddress === "object") ports.push(socketAddress.port);
  }
  await Promise.all(servers.map((server) => new Promise((resolve) => server.close(resolve))));
  return ports;
}
