// Installs the package in each supported way, as an unprivileged user behind a dead proxy.
import { execFileSync } from "node:child_process";
import { cpSync, existsSync, writeFileSync } from "node:fs";
import path from "node:path";
import { afterAll, beforeAll, beforeEach, describe, expect, test } from "vitest";
import { findRedisServer } from "../../../src/launcher/redis/redis-server.js";
import { type ProcessResult, packageRoot } from "../../support/built-cli.js";
import { freePorts } from "../../support/free-ports.js";
import { addTarballUrls } from "../../support/lock-file.js";
import { packInto } from "../../support/packed-package.js";
import { waitFor } from "../../support/wait-for.js";
import { pressCtrlC, UserAccount } from "./user-account.js";

const TIMEOUT_MS = 900_000;
const LOCAL_COMMAND = "node_modules/.bin/taskmesh";

const WORKER = `
import { createWorker } from "taskmesh/worker";
const handlers = { greet: ({ data }) => "Hello, " + data };
await createWorker({ nodes: process.env.TASKMESH_NODES.split(","), handlers }).start();
console.log("started");
`;
// TypeScript handlers and threaded handlers both load in other ways than the bundled code.
const HANDLERS = `
export default { greet: { thread: true, handler: (task: { data: string }) => "Hello, " + task.data } };
`;

interface Task {
  readonly id: string;
  readonly status: string;
  readonly result: unknown;
}

let user: UserAccount;
let tarball: string;

beforeAll(async () => {
  user = await UserAccount.create();
  tarball = await packInto(user.home);
}, TIMEOUT_MS);
beforeEach((context) => {
  for (const tool of ["npm", "git", "apt-get"]) {
    if (!user.has(tool)) context.skip(`${tool} is missing for an unprivileged user`);
  }
});
afterAll(() => user.remove(), TIMEOUT_MS);

/** An empty directory in which the user runs a mesh on free ports. */
class Project {
  private constructor(
    readonly directory: string,
    readonly command: string,
    readonly env: NodeJS.ProcessEnv,
  ) {}

  static async create(name: string, command = LOCAL_COMMAND): Promise<Project> {
    const [gatewayPort, grpcPort] = await freePorts(4);
    return new Project(user.createDirectory(name), command, {
      TASKMESH_GATEWAY_PORT: String(gatewayPort),
      TASKMESH_GRPC_PORT: String(grpcPort),
      // This address is not in the no_proxy list, like the address of a node on another machine.
      TASKMESH_NODES_HOST: "127.0.0.2",
      TASKMESH_NODES: `127.0.0.2:${String(grpcPort)}`,
    });
  }

  run(line: string): Promise<string> {
    return user.run(this.directory, line, { ...this.env, TASKMESH_UNRELATED: "1" });
  }

  async task(args: string): Promise<Task> {
    return JSON.parse(await this.run(`${this.command} ${args} --json`)) as Task;
  }

  /** Starts the mesh, and returns the function that stops it. */
  async up(flags = ""): Promise<() => Promise<ProcessResult>> {
    const up = user.start(this.directory, `exec ${this.command} up ${flags}`, this.env);
    await up.waitForOutput("taskmesh is ready");
    return () => pressCtrlC(up);
  }

  useHandlers(): void {
    writeFileSync(path.join(this.directory, "handlers.mts"), HANDLERS);
    this.env["TASKMESH_WORKER_HANDLERS"] = "handlers.mts";
  }

  /** Completes one task and leaves one scheduled. */
  async submitTasks(): Promise<Task[]> {
    // The first call is rejected until the handler's type is known to the mesh.
    const delayed = await waitFor("a task is accepted", () =>
      this.task("submit greet Bob --delay 10h"),
    );
    const done = await this.task("submit greet Ada --wait 120s");
    expect([delayed, done]).toMatchObject([
      { status: "scheduled" },
      { status: "completed", result: "Hello, Ada" },
    ]);
    return [delayed, done];
  }

  async expectTasks(tasks: readonly Task[]): Promise<void> {
    for (const { id, status, result } of tasks) {
      const found = await waitFor(`task ${id} is found`, () => this.task(`task ${id}`));
      expect([found.status, found.result]).toEqual([status, result]);
    }
  }
}

/** Commits the working tree to a repository of the user, and returns its URL. */
async function publishWorkingTree(): Promise<string> {
  const repository = user.createDirectory("repository");
  const list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
  for (const file of execFileSync("git", list, { cwd: packageRoot, encoding: "utf8" }).split(
    "\0",
  )) {
    const source = path.join(packageRoot, file);
    if (file !== "" && existsSync(source)) cpSync(source, path.join(repository, file));
  }
  addTarballUrls(repository);
  await user.run(
    repository,
    "git init -q && git add -A && git -c user.name=test -c user.email=test@example.org commit -qm test",
  );
  return `git+file://${repository}`;
}

describe("an unprivileged user behind a proxy", { timeout: TIMEOUT_MS }, () => {
  test("installs from git, and runs their own worker", async () => {
    const project = await Project.create("from-git");
    await project.run(`npm init -y && npm install ${await publishWorkingTree()}`);
    const hadRedis = findRedisServer(user.env) !== undefined;
    const stop = await project.up();
    writeFileSync(path.join(project.directory, "worker.mjs"), WORKER);
    const worker = user.start(project.directory, "exec node worker.mjs", project.env);
    await worker.waitForOutput("started");
    await project.submitTasks();
    await project.run(`${LOCAL_COMMAND} status`);
    await pressCtrlC(worker);
    const { code, stderr } = await stop();

    expect(code).toBe(0);
    expect(stderr.includes("apt-get download, without root")).toBe(!hadRedis);
    expect(existsSync(path.join(project.directory, ".taskmesh/nodes/n3"))).toBe(true);
    expect(user.proxiedRequests).toEqual([]);
  });

  test("installs a tarball, moves data out of the package as advised, and keeps it after a reinstall", async () => {
    const project = await Project.create("user's project");
    await project.run(`echo {} > package.json && npm install ${tarball}`);
    // An optional peer, which npm must not install.
    expect(existsSync(path.join(project.directory, "node_modules/bullmq"))).toBe(false);
    for (const load of ["require", "import"])
      await project.run(`node -e '${load}("taskmesh/bullmq")'`);
    project.useHandlers();
    let stop = await project.up("--nodes 1 --data node_modules/taskmesh/.taskmesh");
    const tasks = await project.submitTasks();
    await stop();

    stop = await project.up("--nodes 1");
    await project.expectTasks(tasks);
    expect((await stop()).stderr).toContain("is inside node_modules, which a reinstall deletes");
    await project.run("mv node_modules/taskmesh/.taskmesh . && npm ci");
    stop = await project.up("--nodes 1");

    await project.expectTasks(tasks);
    const { code, stderr } = await stop();
    expect(code).toBe(0);
    expect(stderr).not.toMatch(/node_modules|installing/);
    expect(user.proxiedRequests).toEqual([]);
  });

  test("installs globally", async () => {
    const project = await Project.create("global", "~/prefix/bin/taskmesh");
    await project.run(`npm install --global --prefix ~/prefix ${tarball}`);

    await expectWorkingMesh(project);
    expect(await project.run("~/prefix/bin/taskmesh-js --help")).toContain("Usage: taskmesh");
  });

  test("installs with pnpm", async () => {
    const project = await Project.create("with-pnpm");
    cpSync(path.join(import.meta.dirname, "tools"), user.createDirectory("tools"), {
      recursive: true,
    });
    addTarballUrls(path.join(user.home, "tools"));
    await project.run("cd ~/tools && npm ci --ignore-scripts");
    await project.run(
      `echo {} > package.json && ~/tools/node_modules/.bin/pnpm add --ignore-scripts --registry "$npm_config_registry" ${tarball}`,
    );

    await expectWorkingMesh(project);
  });
});

async function expectWorkingMesh(project: Project): Promise<void> {
  project.useHandlers();
  const stop = await project.up("--nodes 1");
  await project.submitTasks();
  await stop();
  expect(existsSync(path.join(project.directory, ".taskmesh/nodes/n1"))).toBe(true);
}
