// Runs generated sequences of token commands, file edits, refreshes and restores through the real commands and nodes.
// The model knows only what the operator has asked for. TOKEN_SEQUENCES and TOKEN_SEED select more or other sequences.
import { copyFileSync, cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import * as fc from "fast-check";
import { afterAll, beforeAll, expect, test, vi } from "vitest";
import { add, remove } from "../../../src/cli/commands/security/token-actions.js";
import { initCommand } from "../../../src/cli/init/command.js";
import { tokenIdOf } from "../../../src/security/access/access-token.js";
import { readTokenFile, updateTokenFile } from "../../../src/security/access/token-file.js";
import { ExitError } from "../../../src/tooling/exit.js";
import { type Backup, NODES, SimulatedMesh } from "./simulated-mesh.js";

const world = vi.hoisted(() => ({ mesh: undefined as SimulatedMesh | undefined, printed: "" }));

vi.mock("../../../src/cli/connect/token-client.js", () => ({
  TokenClient: class {
    readonly sharesFile = false;
    call = (name: string, request: never) => world.mesh?.call(name, request);
    close = () => Promise.resolve();
  },
}));
vi.mock("../../../src/cli/terminal/output.js", async (original) => ({
  ...(await original<object>()),
  print: (line = "") => (world.printed = line),
  printError: () => undefined,
}));
// Root can write to any directory. The folder of n3 stands for a mounted secret.
vi.mock("../../../src/security/access/secret-files.js", async (original) => ({
  ...(await original<object>()),
  isReplaceable: (file: string) => path.basename(path.dirname(file)) !== "n3",
}));
// Fake timers do not wait for asynchronous writes.
vi.mock("node:fs/promises", async (original) => {
  const fs = await import("node:fs");
  const immediate =
    (call: (...args: never[]) => unknown) =>
    (...args: never[]) =>
      new Promise((resolve) => resolve(call(...args)));
  return {
    ...(await original<object>()),
    appendFile: immediate(fs.appendFileSync),
    writeFile: immediate(fs.writeFileSync),
    rename: immediate(fs.renameSync),
  };
});

const HOSTS = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
const FOLDERS = { admin: "init/admin", machine: "n2", pod: "n3" };
const root = mkdtempSync(path.join(tmpdir(), "taskmesh-sequences-"));
const pathOf = (name: string): string => path.join(root, "run", name);
const init = (out: string, ...args: string[]) =>
  initCommand().parseAsync([...HOSTS, "--out", out, ...args], { from: "user" });

const name = fc.constantFrom("application", "shop", "mail");
const place = fc.constantFrom("admin" as const, "machine" as const, "pod" as const);
const isOnline = fc.constantFrom(true, true, false);
const kind = <Kind extends string>(value: Kind) => fc.constant(value);
const step = fc.oneof(
  { weight: 3, arbitrary: fc.record({ kind: kind("add"), name, place }) },
  { weight: 2, arbitrary: fc.record({ kind: kind("remove"), name, place, isOnline }) },
  fc.record({ kind: kind("delete"), name }),
  fc.record({ kind: kind("narrow"), name }),
  { weight: 3, arbitrary: fc.record({ kind: kind("refresh"), isOnline, copies: isOnline }) },
  fc.record({ kind: kind("backup") }),
  fc.record({ kind: kind("restart") }),
  {
    weight: 2,
    arbitrary: fc.record({
      kind: kind("restore"),
      ...{ backup: fc.nat(), on: fc.constantFrom(...NODES), isDiskLost: fc.boolean() },
    }),
  },
);
type Step = typeof step extends fc.Arbitrary<infer Value> ? Value : never;

interface ModelToken {
  readonly name: string;
  readonly secret: string;
  /** What the nodes must grant: a role, or "none". */
  role: string;
  /** What the admin folder's entry was edited to. A deleted entry is "none". */
  wanted?: string;
}

class Run {
  readonly #mesh = new SimulatedMesh(pathOf(""));
  readonly #tokens: ModelToken[];
  readonly #backups: Backup[] = [];
  /** The content of each machine's file, as the operator last left it. */
  #files = new Map<string, string>();

  constructor() {
    cpSync(path.join(root, "template"), pathOf("init"), { recursive: true });
    for (const id of NODES) {
      cpSync(pathOf(`init/${id}`), pathOf(id), { recursive: true });
      mkdirSync(this.#mesh.dataDirOf(id));
    }
    const secret = readFileSync(pathOf("init/application/application.token"), "utf8").trim();
    this.#tokens = [{ name: "application", secret, role: "operate" }];
    world.mesh = this.#mesh;
    this.#mesh.start();
    this.#backups.push(this.#mesh.backUp());
    this.#recordFiles();
  }

  async perform(next: Step): Promise<void> {
    this.#mesh.isReachable = !("isOnline" in next) || next.isOnline;
    await this.#apply(next);
    await this.#mesh.settle();
    for (const token of this.#tokens) {
      const roles = this.#mesh.rolesOf(token.secret);
      // A deletion may take effect through the files, before a refresh has reached the mesh.
      if (token.wanted === "none" && roles.join() === "none") token.role = "none";
      const allowed =
        token.wanted === "none" && token.role !== "none" ? ["operate", "read"] : [token.role];
      expect(
        allowed.map((role) => [role]),
        token.name,
      ).toContainEqual(roles);
    }
    expect(new Map(NODES.map((id) => [id, fileOf(id)]))).toEqual(this.#files);
  }

  close(): void {
    this.#mesh.stop();
    vi.clearAllTimers();
    rmSync(pathOf(""), { recursive: true });
  }

  async #apply(next: Step): Promise<void> {
    switch (next.kind) {
      case "add":
        return this.#add(next.name, next.place);
      case "remove":
        return this.#remove(next.name, next.place, next.isOnline);
      case "delete":
        this.#edit(next.name, "none");
        return;
      case "narrow":
        this.#edit(next.name, "read");
        return;
      case "refresh":
        return this.#refresh(next.isOnline, next.copies);
      case "backup":
        return void this.#backups.push(this.#mesh.backUp());
      case "restart":
        this.#mesh.stop();
        this.#mesh.start();
        return;
      case "restore": {
        const backup = this.#backups[next.backup % this.#backups.length] as Backup;
        this.#mesh.restore(backup, next.on, next.isDiskLost);
        // Only a refresh makes a deletion permanent, and a lost disk loses the record of an earlier one.
        if (next.isDiskLost && this.#tokens.some(({ wanted }) => wanted === "none")) {
          await this.#mesh.settle();
          await this.#refresh(true, false);
        }
      }
    }
  }

  async #add(tokenName: string, where: keyof typeof FOLDERS): Promise<void> {
    const isTaken = this.#named(tokenName).some(({ role }) => role !== "none");
    const isAdded = await this.#run(add(tokenName, { ...optionsOf(where), role: ["operate"] }));
    expect(isAdded, `add ${tokenName}`).toBe(!isTaken);
    if (isAdded) this.#tokens.push({ name: tokenName, secret: world.printed, role: "operate" });
  }

  async #remove(tokenName: string, where: keyof typeof FOLDERS, online: boolean): Promise<void> {
    const valid = this.#named(tokenName).filter(({ role }) => role !== "none");
    if (!online) {
      // An offline removal deletes the entry, and must fail. On a machine, the operator then repeats it.
      if (where === "admin") this.#markEdited(tokenName, "none");
      expect(await this.#run(remove(tokenName, optionsOf(where)))).toBe(false);
      this.#mesh.isReachable = true;
      if (where !== "machine") return;
    }
    const isRemoved = await this.#run(remove(tokenName, optionsOf(where)));
    if (valid.length > 0) expect(isRemoved, `remove ${tokenName}`).toBe(true);
    for (const token of valid) Object.assign(token, { role: "none", wanted: undefined });
  }

  #edit(tokenName: string, wanted: "read" | "none"): void {
    this.#markEdited(tokenName, wanted);
    updateTokenFile(pathOf("init/admin/tokens.json"), (entries) =>
      entries.flatMap((entry) => {
        if (entry.name !== tokenName) return entry;
        return wanted === "none" ? [] : { ...entry, grants: [{ role: wanted }] };
      }),
    );
  }

  #markEdited(tokenName: string, wanted: string): void {
    for (const token of this.#named(tokenName))
      if (token.role !== "none" && isInAdminFile(token)) token.wanted = wanted;
  }

  async #refresh(online: boolean, copies: boolean): Promise<void> {
    await this.#run(init(pathOf("init"), "--refresh"));
    if (online) expect(process.exitCode).toBeUndefined();
    process.exitCode = undefined;
    for (const token of this.#tokens) {
      if (token.wanted === "none") expect(isInAdminFile(token), token.name).toBe(false);
      const holds = token.wanted === "none" ? online : copies;
      if (token.wanted !== undefined && holds)
        Object.assign(token, { role: token.wanted, wanted: undefined });
    }
    if (!copies) return;
    for (const id of NODES)
      copyFileSync(pathOf(`init/${id}/tokens.json`), pathOf(`${id}/tokens.json`));
    this.#recordFiles();
  }

  /** Resolves with whether the command has succeeded. */
  async #run(command: Promise<unknown>): Promise<boolean> {
    let isDone = false;
    const outcome = command.then(
      () => true,
      (error: unknown) => (error instanceof ExitError ? false : error),
    );
    void outcome.then(() => (isDone = true));
    const tick = async (): Promise<boolean> => (await vi.advanceTimersByTimeAsync(10), isDone);
    while (!(await tick()));
    expect(await outcome).toBeTypeOf("boolean");
    this.#files.set(FOLDERS.machine, fileOf(FOLDERS.machine));
    return (await outcome) === true;
  }

  #named(tokenName: string): ModelToken[] {
    return this.#tokens.filter((token) => token.name === tokenName);
  }

  #recordFiles(): void {
    this.#files = new Map(NODES.map((id) => [id, fileOf(id)]));
  }
}

const fileOf = (id: string): string => readFileSync(pathOf(`${id}/tokens.json`), "utf8");

function optionsOf(where: keyof typeof FOLDERS) {
  return { config: pathOf(`${FOLDERS[where]}/cluster.config.json`), role: [] };
}

function isInAdminFile({ secret }: ModelToken): boolean {
  return readTokenFile(pathOf("init/admin/tokens.json")).some(({ id }) => id === tokenIdOf(secret));
}

beforeAll(async () => {
  await init(path.join(root, "template"), "--refresh");
  vi.useFakeTimers();
  // Fake timers do not replace this one.
  vi.spyOn(AbortSignal, "timeout").mockImplementation((ms) => {
    const controller = new AbortController();
    setTimeout(() => controller.abort(), ms);
    return controller.signal;
  });
});
afterAll(() => {
  vi.useRealTimers().restoreAllMocks();
  rmSync(root, { recursive: true });
});

const ADD = { kind: "add", name: "shop", place: "admin" } as const;
const DELETE = { kind: "delete", name: "shop" } as const;
const REFRESH = { kind: "refresh", isOnline: true, copies: true } as const;
const RESTORE = { kind: "restore", backup: 1, on: "n1", isDiskLost: false } as const;
const REMOVE = { ...ADD, kind: "remove", isOnline: true } as const;
const BACKUP = { kind: "backup" } as const;
const EXAMPLES: Step[][] = [
  [ADD, DELETE, REFRESH],
  [ADD, BACKUP, REMOVE, ADD, RESTORE],
  [ADD, BACKUP, REMOVE, ADD, { ...RESTORE, isDiskLost: true }],
  [ADD, BACKUP, REFRESH, DELETE, { ...REFRESH, isOnline: false }, RESTORE, RESTORE],
];

test("the nodes accept exactly the tokens that the operator has added and not removed", async () => {
  const property = fc.property(
    fc.array(step, { minLength: 4, maxLength: 16, size: "max" }),
    async (steps) => {
      const run = new Run();
      try {
        for (const next of steps) await run.perform(next);
      } finally {
        run.close();
      }
    },
  );
  await fc.assert(property, {
    seed: Number(process.env["TOKEN_SEED"] ?? 1),
    numRuns: Number(process.env["TOKEN_SEQUENCES"] ?? 20),
    examples: EXAMPLES.map((steps): [Step[]] => [steps]),
  });
});
