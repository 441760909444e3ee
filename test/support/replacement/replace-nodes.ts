// Grows a secured mesh from one node to three and then replaces each of them, under applications whose connection
// string names only the first. An application prints "ready". After a line of input, it uses its connections and
// prints the outcome for each as one JSON object.
import { spawn } from "node:child_process";
import { X509Certificate } from "node:crypto";
import { readdirSync, readFileSync, readlinkSync } from "node:fs";
import { expect, onTestFinished } from "vitest";
import { formatConnectionString } from "../../../src/contract/input/connection-string.js";
import { killQuietly } from "../../../src/tooling/processes.js";
import { TestCertificates } from "../certificates.js";
import { descendantsOf } from "../process-tree.js";
import { startMesh, type TestMesh } from "../start-mesh.js";
import { TestTokens } from "../tokens.js";
import { waitFor } from "../wait-for.js";

const IDS = ["n1", "n2", "n3", "n4", "n5", "n6"];
const FOLDER = import.meta.dirname;

/** The test reads the applications' sockets from /proc. */
export const REPLACEMENT_TEST = { timeout: 600_000, skip: process.platform !== "linux" };

export interface Program {
  readonly command: string;
  readonly args: readonly string[];
  readonly cwd: string;
}

/** @param root the package whose SDK it imports */
export function typescriptProgram(root: string, ...args: string[]): Program {
  const source = readFileSync(`${FOLDER}/application.mjs`, "utf8");
  const flags = ["--input-type=module", "--eval", source];
  return { command: process.execPath, args: [...flags, ...args], cwd: root };
}

export function pythonProgram(interpreter: string, ...args: string[]): Program {
  return { command: interpreter, args: ["-B", "application.py", ...args], cwd: FOLDER };
}

export async function expectToSurviveReplacement(programs: readonly Program[]): Promise<void> {
  const { mesh, connectionString } = await startSingleNode();
  const applications = programs.map((program) => launch(program, connectionString));
  for (const application of applications) await application.waitForLine(/^ready$/m);

  const add = async (...ids: string[]): Promise<void> => {
    // Without the journal's handlers, a node starts no handler host.
    for (const id of ids) await mesh.startNode(id, { worker: mesh.config.worker });
    await waitFor("exactly the running nodes vote", () =>
      [...mesh.nodes.values()].every(({ raft }) => {
        const { voters, outgoing } = raft.status().membership;
        return outgoing.length === 0 && voters.filter(({ id }) => mesh.nodes.has(id)).length === 3;
      }),
    );
  };
  const waitUntilKnown = async (...ids: string[]): Promise<void> => {
    for (const { pid, name } of applications)
      await waitFor(`"${name}" is connected to ${ids.join(" and ")}`, () =>
        ids.every((id) => isConnected(pid, mesh.addressOf(id))),
      );
  };
  await add("n2", "n3");
  await waitUntilKnown("n2", "n3");
  mesh.kill("n1");
  await add("n4");
  mesh.kill("n2");
  await add("n5");
  await waitUntilKnown("n4", "n5");
  mesh.kill("n3");
  await add("n6");
  await mesh.waitForKilledNodes();

  const outcomes = await Promise.all(applications.map((one) => one.check()));
  expect(outcomes.flat().filter(([, outcome]) => outcome !== "ok")).toEqual([]);
  expect(await mesh.submitMany(1, { type: "process" })).toHaveLength(1);
}

async function startSingleNode(): Promise<{ mesh: TestMesh; connectionString: string }> {
  const tokens = new TestTokens();
  const token = tokens.add("application", "operate");
  const nodes = IDS.map((id) => ({ role: "node", id }) as const);
  const owners = [...nodes, { role: "gateway" }, { role: "client" }] as const;
  const certificates = await TestCertificates.create("test", owners);
  const mesh = await startMesh({
    ...{ nodes: 1, certificates, tokens },
    raft: { tickMs: 100 },
    worker: { leaseMs: 30_000 },
    membership: { replaceVoterAfterMs: 2_000 },
  });
  onTestFinished(async () => {
    await mesh.close();
    certificates.remove();
    tokens.remove();
  }, 60_000);
  const authority = new X509Certificate(readFileSync(certificates.filesOf({ role: "client" }).ca));
  const connectionString = formatConnectionString({
    ...{ nodes: [mesh.addressOf("n1")], token, mesh: "test" },
    ...{ authorities: [authority], insecure: false },
  });
  return { mesh, connectionString };
}

function launch({ command, args, cwd }: Program, connectionString: string) {
  const env = { ...process.env, TASKMESH_CONNECTION_STRING: connectionString };
  const child = spawn(command, args, { cwd, env });
  const { pid } = child;
  if (pid === undefined) throw new Error(`${command} did not start`);
  onTestFinished(() => {
    if (child.exitCode !== null) return;
    for (const one of [{ pid }, ...descendantsOf(pid)]) killQuietly(one.pid, "SIGKILL");
  });
  let output = "";
  for (const stream of [child.stdout, child.stderr])
    stream.on("data", (chunk: Buffer) => (output += chunk.toString()));
  const name = args.at(-1) ?? "";
  const waitForLine = (pattern: RegExp): Promise<string> =>
    waitFor(`"${name}" prints ${String(pattern)}`, () => {
      const [line] = pattern.exec(output) ?? [];
      if (line === undefined) throw new Error(output);
      return line;
    });
  const check = async (): Promise<[string, unknown][]> => {
    child.stdin.write("\n");
    return Object.entries(JSON.parse(await waitForLine(/^\{".*\}$/m)) as object);
  };
  return { pid, name, waitForLine, check };
}

function isConnected(pid: number, address: string): boolean {
  const port = Number(address.split(":")[1]).toString(16).toUpperCase().padStart(4, "0");
  const files = readdirSync(`/proc/${pid}/fd`).flatMap((fd) => {
    try {
      return readlinkSync(`/proc/${pid}/fd/${fd}`);
    } catch {
      return [];
    }
  });
  return readFileSync("/proc/net/tcp", "utf8")
    .split("\n")
    .map((line) => line.trim().split(/\s+/))
    .some((row) => row[2]?.endsWith(`:${port}`) === true && files.includes(`socket:[${row[9]}]`));
}
