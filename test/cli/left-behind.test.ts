// What a start finds of others: who has its port, and who is left of the mesh that ran before.
import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, writeFileSync } from "node:fs";
import { type AddressInfo, createConnection, createServer, type Socket } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterEach, beforeEach, describe, expect, test, vi } from "vitest";
import { PortTaken } from "../../src/rpc/transport/errors.js";
import { exitLineOf } from "../../src/cli/exit.js";
import { awaitLeftBehind } from "../../src/cli/launcher/run-up.js";
import { checkPorts } from "../../src/cli/launcher/ports.js";
import { plainEnvironment } from "./built-cli.js";

const started: ChildProcess[] = [];
let folder: string;

beforeEach((context) => {
  if (process.platform !== "linux") context.skip("only Linux tells whose a port is");
  folder = mkdtempSync(path.join(tmpdir(), "taskmesh-left-"));
});
afterEach(() => {
  for (const child of started.splice(0)) child.kill("SIGKILL");
});

/** A process that listens on a port of its own choice, named as a part of a mesh is. */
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
  started.push(child);
  const [output] = (await once(child.stdout, "data")) as [Buffer];
  return { child, port: Number(output.toString()) };
}

/** A connection of this process, and the port that it was given at this end. */
async function connect(): Promise<{ readonly connection: Socket; readonly port: number }> {
  const server = createServer((socket) => socket.on("error", () => undefined).resume());
  server.listen(0, "127.0.0.1");
  await once(server, "listening");
  const connection = createConnection((server.address() as AddressInfo).port, "127.0.0.1").resume();
  await once(connection, "connect");
  server.close();
  return { connection, port: connection.localPort ?? 0 };
}

/** This one, or another that the system gave the same port, for a connection to somewhere else. */
const A_PROCESS = String.raw`pid \d+ \(.+\)`;

const claim = (port: number) => ({ host: "127.0.0.1", port, setting: "a setting" });
const SAY_NOTHING = (): void => undefined;

describe("a port that is taken", () => {
  test("is told with the process that has it", async () => {
    const { child, port } = await startListener(["node", "--id", "n1"], folder);

    await expect(checkPorts([claim(port)], SAY_NOTHING)).rejects.toThrow(
      `port ${port} on 127.0.0.1 is in use by pid ${child.pid} (${process.execPath} ${path.join(folder, "child.js")} node --id n1) (change it with a setting)`,
    );
  });

  test("where a process is to listen on it is told with who has it", async () => {
    const { connection, port } = await connect();

    expect(exitLineOf(new PortTaken("127.0.0.1", port, undefined))).toMatch(
      new RegExp(
        `^127\\.0\\.0\\.1:${port} is in use by another process: a connection of ${A_PROCESS}$`,
      ),
    );
    connection.destroy();
  });

  test("by a connection, to which the system gave it, is waited for", async () => {
    // Once it is free the system may give it to somebody else, who keeps it: then another one is tried.
    for (let isFree = false; !isFree;) {
      const { connection, port } = await connect();
      const said: string[] = [];
      const say = (line: string): void => {
        said.push(line);
        connection.resetAndDestroy();
      };

      isFree = await checkPorts([claim(port)], say, 5_000).then(
        () => true,
        () => false,
      );

      expect(said).toEqual([
        expect.stringMatching(
          `^port ${port} on 127.0.0.1 is in use by a connection of ${A_PROCESS}; waiting for it, 5 s at most$`,
        ),
      ]);
    }
  });

  test("by a connection that has ended, and for longer than that takes, is told as such", async () => {
    const { connection, port } = await connect();
    connection.end();
    await once(connection, "close");

    await expect(checkPorts([claim(port)], SAY_NOTHING, 50)).rejects.toThrow(
      `port ${port} on 127.0.0.1 is in use by a closed connection (change it with a setting)`,
    );
  });
});

describe("a part of the mesh that ran before", () => {
  test("is waited for, and its port is free then", async () => {
    const { child, port } = await startListener(["node", "--id", "n1"], folder);
    const say = vi.fn(() => void child.kill("SIGKILL"));

    await awaitLeftBehind(folder, say);

    expect(say).toHaveBeenCalledOnce();
    await expect(checkPorts([claim(port)], SAY_NOTHING)).resolves.toBeUndefined();
  });

  test("that does not end is told with its pid", async () => {
    const { child } = await startListener(["gateway"], folder);

    await expect(awaitLeftBehind(folder, SAY_NOTHING, 100)).rejects.toThrow(
      `stop it with "kill -9 ${child.pid}"`,
    );
  });

  test.each([
    ["of another mesh", ["node"], "/another/folder"],
    ["that is no part of one", ["tasks"], undefined],
  ])("is no process %s", async (_which, args, dataDir) => {
    await startListener(args, dataDir ?? folder);

    await expect(awaitLeftBehind(folder, SAY_NOTHING, 100)).resolves.toBeUndefined();
  });
});
