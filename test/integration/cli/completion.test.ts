// Tests completion candidates against the real commands, and tab completion in each shell.
import { spawnSync } from "node:child_process";
import { once } from "node:events";
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import path from "node:path";
import type { Command } from "commander";
import { afterAll, afterEach, beforeAll, describe, expect, onTestFinished, test } from "vitest";
import { candidatesFor } from "../../../src/cli/completion/candidates.js";
import { program } from "../../../src/cli/main.js";
import { hasPseudoTerminals, PseudoTerminal } from "../../support/pseudo-terminal.js";
import { buildCli, cliEntry, plainEnvironment } from "../../support/built-cli.js";
import { FakeGateway } from "../../support/cli/fake-gateway.js";

const root = program();
const valuesFor = async (...words: readonly string[]): Promise<readonly string[]> =>
  (await candidatesFor(root, words)).map(({ value }) => value);

/**
 * Values that must never reach the shell: a completion directive, an option, a newline and an escape sequence.
 */
const UNSAFE_VALUES = [":files", "--all", "two\nlines", "\u001b[2J"];
const QUEUES = ["mail", "pdf", "log;echo ran>ran"];

let gateway: FakeGateway;
beforeAll(async () => {
  gateway = await FakeGateway.start((line) => {
    if (line.startsWith("GET /queues")) return [200, { queues: QUEUES.map((name) => ({ name })) }];
    if (line === "GET /workers")
      return [200, { workers: [{ id: "n1", types: ["process", "*", ...UNSAFE_VALUES] }] }];
    if (line.startsWith("GET /tasks"))
      return [
        200,
        { tasks: [{ id: "a", uniqueKey: "u" }, { id: "b", uniqueKey: "u" }, { id: "c" }] },
      ];
    return [404, {}];
  });
});
afterAll(() => gateway.close());

describe("completion candidates", () => {
  const flattenCommands = (
    command: Command,
    words: readonly string[],
  ): (readonly [string, Command])[] => [
    [words.join(" "), command],
    ...command.commands.flatMap((one) => flattenCommands(one, [...words, one.name()])),
  ];
  const commands = root.commands.flatMap((one) => flattenCommands(one, [one.name()]));

  test("include all commands for the first word", async () => {
    expect(await valuesFor("")).toEqual(
      expect.arrayContaining(root.commands.map((one) => one.name())),
    );
  });

  test.each(commands)("include all options of %s", async (words, command) => {
    const options = command.options.filter(({ hidden }) => !hidden).map(({ long }) => long);

    expect(await valuesFor(...words.split(" "), "--")).toEqual(expect.arrayContaining(options));
  });

  test.each([
    [
      ["dead-letters", ""],
      ["list", "groups", "retry", "drop"],
    ],
    [
      ["chaos", "he"],
      ["heal", "help"],
    ],
    [["submit", "process", "--backoff", "e"], ["exponential"]],
    [["tasks", "--status", "completed,d"], ["completed,dead"]],
    [
      ["tasks", "--status=c"],
      ["--status=completed", "--status=cancelled"],
    ],
    [["up", "--data", ""], [":folders"]],
    [["up", "--config="], [":files"]],
    [["submit", "process", "{}", ""], []],
    [["submit", "--", "--wa"], []],
  ])("for %j are %j", async (words, expected) => {
    expect(await valuesFor(...words)).toEqual(expected);
  });

  test("include the gateway's current queues, nodes, types, tasks and keys", async () => {
    const urlArgs = ["--url", gateway.url];

    expect(await valuesFor("queue", "pause", ...urlArgs, "")).toEqual(QUEUES);
    expect(await valuesFor("drain", ...urlArgs, "")).toEqual(["n1"]);
    expect(await valuesFor("submit", ...urlArgs, "")).toEqual(["process"]);
    expect(await valuesFor("edit", ...urlArgs, "")).toEqual(["a", "b", "c"]);
    expect(await valuesFor("tasks", ...urlArgs, "--unique-key", "")).toEqual(["u"]);
  });

  test("include gateway values although this process stalls for longer than the timeout", async () => {
    const values = valuesFor("queue", "pause", "--url", gateway.url, "");
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1_000);

    expect(await values).toEqual(QUEUES);
  });

  test("omit gateway values if the gateway does not respond", async () => {
    const silent = createServer().listen(0, "127.0.0.1");
    onTestFinished(() => silent.close().closeAllConnections());
    await once(silent, "listening");
    const url = `http://127.0.0.1:${(silent.address() as AddressInfo).port}`;

    // If the request itself had timed out, the fixed values would remain.
    expect(await valuesFor("chaos", "cut", "--url", url, "")).toEqual([]);
  });

  test("omit gateway values if the gateway is unreachable", async () => {
    const urlArgs = ["--url", "http://127.0.0.1:1"];

    expect(await valuesFor("queue", "pause", ...urlArgs, "")).toEqual([]);
    expect(await valuesFor("chaos", "cut", ...urlArgs, "")).toEqual(["gateway", "redis"]);
  });
});

const SHELLS = [
  { shell: "bash", start: ["bash", "--noprofile", "--norc", "-i"] },
  { shell: "zsh", start: ["zsh", "-f", "-i"] },
  { shell: "fish", start: ["fish", "--no-config", "-i"] },
] as const;

describe.each(SHELLS)("$shell", ({ shell, start }) => {
  const isInstalled = hasPseudoTerminals && spawnSync(shell, ["--version"]).status === 0;
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-completion-"));
  let terminal: PseudoTerminal | undefined;
  beforeAll(() => {
    buildCli();
    const program = path.join(folder, "taskmesh");
    writeFileSync(program, `#!/bin/sh\nexec '${process.execPath}' '${cliEntry}' "$@"\n`);
    chmodSync(program, 0o755);
    writeFileSync(path.join(folder, "my mesh.json"), "{}");
  });
  afterEach(() => terminal?.close());
  afterAll(() => rmSync(folder, { recursive: true, force: true }));

  test.skipIf(!isInstalled)(
    `completes input without executing any of it (needs ${shell})`,
    async () => {
      const env = plainEnvironment({
        HOME: folder,
        PATH: `${folder}:${process.env["PATH"] ?? ""}`,
      });
      const inFolder = ["sh", "-c", `cd '${folder}' && exec "$@"`, "sh", ...start];
      terminal = new PseudoTerminal(inFolder, { env, columns: 120 });
      terminal.type(
        shell === "fish"
          ? "taskmesh completion fish | source\r"
          : `source <(taskmesh completion ${shell})\r`,
      );
      terminal.type("echo read''y\r");
      await terminal.waitForText(/^ready/m);

      terminal.type("taskmesh sta\t");
      await terminal.waitForText("taskmesh status");
      terminal.type("--ur\t");
      await terminal.waitForText("status --url");
      terminal.type("\u0015taskmesh up --config=my\t");
      await terminal.waitForText("--config=my\\ mesh.json");
      terminal.type(`\u0015taskmesh queue --url ${gateway.url} pause ma\t`);
      await terminal.waitForText("pause mail");
      terminal.type(`\u0015taskmesh queue --url ${gateway.url} pause lo\t`);
      await terminal.waitForText(/pause \S*log\S+echo/);
      terminal.type("\recho do''ne\r");
      await terminal.waitForText(/^done/m);
      terminal.type("\u0015taskmesh submit process $(echo ran > ran) --prio\t");
      await terminal.waitForText("--priority");

      expect(spawnSync("ls", [folder], { encoding: "utf8" }).stdout).not.toMatch(/^ran$/m);
    },
  );
});
