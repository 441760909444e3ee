// Tests the startup checks for ports in use and for processes left over from a previous mesh.
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, writeFileSync } from "node:fs";
import { type AddressInfo, createConnection, createServer, type Socket } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { PortTaken } from "../../../src/rpc/transport/errors.js";
import { exitLineOf } from "../../../src/tooling/exit.js";
import { waitForLeftovers } from "../../../src/launcher/mesh/data-directory.js";
import { checkPorts } from "../../../src/launcher/mesh/ports.js";
import { plainEnvironment } from "../../support/built-cli.js";

const children: ChildProcess[] = [];
let folder: string;

beforeEach((context) => {
  if (process.platform !== "linux") context.skip("only Linux reports which process owns a port");
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-left-"));
});
afterEach(() => {
  for (const child of children.splice(0)) child.kill("SIGKILL");
});

/** Starts a process that listens on a random port and whose command line looks like a mesh process's. */
async function startListener(args: readonly string[], dataDir: string) {
  const script = path.join(folder, "child.js");
  writeFileSync(
    script,
    `const server = require("node:net").createServer().listen(0, "127.0.0.1", () => console.log(server.address().port));`,
  );
  const child = spawn(process.execPath, [script, ...args], {
    env: plainEnvironment({ TASKMESH_DATA: dataDir }),
    stdio: ["ignore", "pipe", "inherit"],
  });
  children.push(child);
  const [output] = (await once(child.stdout, "data")) as [Buffer];
  return { child, port: Number(output.toString()) };
}

/** Opens a connection and returns it with its ephemeral port. */
async function connect(): Promise<{ readonly connection: Socket; readonly port: number }> {
  const server = createServer((socket) => socket.on("error", () => undefined).resume());
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  const connection = createConnection((server.address() as AddressInfo).port, "127.0.0.1").resume();
  await once(connection, "connect");
  server.close();
  return { connection, port: connection.localPort ?? 0 };
}

/**
 * Matches any process, because the OS may give the same port to another process's connection to a different
 * address.
 */
const ANY_PROCESS = String.raw`pid \d+ \(.+\)`;

const portClaim = (port: number) => ({ host: "127.0.0.1", port, setting: "a setting" });
const NO_LOG = (): void => undefined;

describe("a port in use", () => {
  test("is reported with the process that holds it", async () => {
    const { child, port } = await startListener(["node", "--id", "n1"], folder);

    await expect(checkPorts([portClaim(port)], NO_LOG)).rejects.toThrow(
      `port ${port} on 127.0.0.1 is in use by pid ${child.pid} (${process.execPath} ${path.join(folder, "child.js")} node --id n1) (change it with a setting)`,
    );
  });

  test("is reported with the process that holds it when listening fails", async () => {
    const { connection, port } = await connect();

    expect(exitLineOf(new PortTaken("127.0.0.1", port, undefined))).toMatch(
      new RegExp(
        `^127\\.0\\.0\\.1:${port} is in use by another process: a connection of ${ANY_PROCESS}$`,
      ),
    );
    connection.destroy();
  });

  test("is waited for if it is a connection's ephemeral port", async () => {
    // The OS may give the freed port to another process. If so, retry with a new port.
    for (let isFree = false; !isFree;) {
      const { connection, port } = await connect();
      const logged: string[] = [];
      const log = (line: string): void => {
        logged.push(line);
        connection.resetAndDestroy();
      };

      isFree = await checkPorts([portClaim(port)], log, 5_000).then(
        () => true,
        () => false,
      );

      expect(logged).toEqual([
        expect.stringMatching(
          `^port ${port} on 127.0.0.1 is in use by a connection of ${ANY_PROCESS}; waiting for it, 5 s at most$`,
        ),
      ]);
    }
  });

  test("is reported as a closed connection if it is still held after the timeout", async () => {
    const { connection, port } = await connect();
    connection.end();
    await once(connection, "close");

    await expect(checkPorts([portClaim(port)], NO_LOG, 50)).rejects.toThrow(
      `port ${port} on 127.0.0.1 is in use by a closed connection (change it with a setting)`,
    );
  });
});

describe("a process left over from the previous mesh", () => {
  test("is waited for, which frees its port", async () => {
    const { child, port } = await startListener(["node", "--id", "n1"], folder);
    const log = vi.fn(() => void child.kill("SIGKILL"));

    await waitForLeftovers(folder, log);

    expect(log).toHaveBeenCalledOnce();
    await expect(checkPorts([portClaim(port)], NO_LOG)).resolves.toBeUndefined();
  });

  test("is reported with its pid if it does not exit", async () => {
    const { child } = await startListener(["gateway"], folder);

    await expect(waitForLeftovers(folder, NO_LOG, 100)).rejects.toThrow(
      `stop it with "kill -9 ${child.pid}"`,
    );
  });

  test.each([
    ["that belongs to another mesh", ["node"], "/another/folder"],
    ["that is not a mesh process", ["tasks"], undefined],
  ])("does not include a process %s", async (_which, args, dataDir) => {
    await startListener(args, dataDir ?? folder);

    await expect(waitForLeftovers(folder, NO_LOG, 100)).resolves.toBeUndefined();
  });
});
