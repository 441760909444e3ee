// Installs clients/python and runs its tools. All test files of a run share one copy and virtual environment.
import { cpSync, existsSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { beforeAll, expect, inject, onTestFinished, type TestContext } from "vitest";
import { waitForLock } from "../../../src/bootstrap/process-lock.mjs";
import { cliEntry, packageRoot } from "../../support/built-cli.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { runProgram } from "../../support/run-program.js";
import { TestTokens } from "../../support/tokens.js";

declare module "vitest" {
  interface ProvidedContext {
    runId: string;
  }
}

const INSTALL_TIMEOUT_MS = 600_000;
export const RUN_TIMEOUT_MS = 900_000;
export const HOST_TESTS = ["tests/test_hosts.py", "tests/test_pool.py", "tests/test_prefetch.py"];
/** These use only the mesh of the pytest fixture. */
export const FIXTURE_TESTS = ["tests/test_observability.py", "tests/test_workflows.py"];
export const LOAD_TESTS = ["tests/test_many_calls.py"];
export const SLOW_TESTS = [...HOST_TESTS, ...FIXTURE_TESTS, ...LOAD_TESTS];
const INSTALL = ["pip", "install", "--quiet", "--disable-pip-version-check"];
const PYTEST = ["pytest", "--quiet", "-o", `taskmesh_command="${process.execPath}" "${cliEntry}"`];
/** What the build and the Python tests read. */
const SOURCES = ["clients/python", "proto", "docs/examples", "docs/guide", "LICENSE"];

const ROOT = path.join(packageRoot, "node_modules/.cache/taskmesh-python/shared");
const FOLDER = path.join(ROOT, "clients/python");
const PYTHON = path.join(ROOT, "venv/bin/python");
const WHEELS = path.join(ROOT, "wheels");

export class PythonPackage {
  readonly interpreter = PYTHON;
  #missing: string | undefined;

  /** Call at the top level of a test file. */
  constructor() {
    beforeAll(() => this.#installOnce(), INSTALL_TIMEOUT_MS);
  }

  skipIfMissing(context: TestContext): void {
    if (this.#missing !== undefined) context.skip(`${this.#missing} is missing`);
  }

  /** Runs `python -m` in the package's directory and expects success. */
  async run(args: readonly string[], variables: readonly string[] = []): Promise<void> {
    await expectSuccess("env", "-C", FOLDER, ...variables, PYTHON, "-m", ...args);
  }

  /** Runs pytest without starting a mesh for it. */
  async testWithoutMesh(args: readonly string[]): Promise<void> {
    await this.run([...PYTEST, ...args]);
  }

  /** Runs pytest with the versions in a requirements file. */
  async testWithOverlay(requirements: string, args: readonly string[]): Promise<void> {
    await this.run([...PYTEST, ...args], [await this.overlay(requirements)]);
  }

  /** Installs a requirements file separately, and returns the variable that selects its versions. */
  async overlay(requirements: string): Promise<string> {
    const target = path.join(ROOT, "overlays", requirements);
    rmSync(target, { recursive: true, force: true });
    await this.run([...INSTALL, "--target", target, "-r", requirements]);
    return `PYTHONPATH=${target}`;
  }

  /** Runs pytest against a new mesh that requires a token. */
  async testWithMesh(args: readonly string[], nodes = 3): Promise<void> {
    const tokens = new TestTokens();
    onTestFinished(() => tokens.remove());
    const config = { chaos: { enabled: true }, access: tokens.access };
    const mesh = await MeshProcess.start({ nodes, config, token: tokens.admin });
    onTestFinished(() => mesh.close(), 60_000);
    const [, ...grpcPorts] = mesh.ports;
    await this.run(
      [...PYTEST, ...args],
      [
        `TASKMESH_NODES=${grpcPorts.map((port) => `127.0.0.1:${port}`).join()}`,
        `TASKMESH_URL=${mesh.http.url}`,
        `TASKMESH_TOKEN=${tokens.admin}`,
      ],
    );
  }

  /** Runs the tests of `taskmesh.django`. */
  async testDjango(postgresUrl: string): Promise<void> {
    const { hostname, port, username } = new URL(postgresUrl);
    const variables = [`PGHOST=${hostname}`, `PGPORT=${port}`, `PGUSER=${username}`];
    const folder = path.join(FOLDER, "django_tests");
    await expectSuccess("env", "-C", folder, ...variables, PYTHON, "-m", ...PYTEST);
  }

  async #installOnce(): Promise<void> {
    const stamp = path.join(ROOT, "installed-by");
    const lock = await waitForLock(ROOT, "install", () => undefined);
    try {
      if (existsSync(stamp) && readFileSync(stamp, "utf8") === inject("runId")) return;
      await this.#install();
      if (this.#missing === undefined) writeFileSync(stamp, inject("runId"));
    } finally {
      lock.release();
    }
  }

  async #install(): Promise<void> {
    const check = "import ensurepip, sys, venv; sys.exit(sys.version_info < (3, 15))";
    if (!(await runProgram("python3", ["-c", check])).ok) {
      this.#missing = "Python 3.15 with venv";
      return;
    }
    for (const source of SOURCES) {
      const copy = path.join(ROOT, source);
      rmSync(copy, { recursive: true, force: true });
      cpSync(path.join(packageRoot, source), copy, { recursive: true });
    }
    if (!existsSync(PYTHON)) await expectSuccess("python3", "-m", "venv", path.join(ROOT, "venv"));
    const requirements = path.join(FOLDER, "requirements-dev.txt");
    if (!(await runProgram(PYTHON, ["-m", ...INSTALL, "-r", requirements])).ok) {
      this.#missing = "PyPI, for clients/python/requirements-dev.txt,";
      return;
    }
    rmSync(WHEELS, { recursive: true, force: true });
    await this.run(["hatchling", "build", "--target", "wheel", "--directory", WHEELS]);
    await this.run([...INSTALL, "--force-reinstall", "--no-deps", ...wheels()]);
  }
}

function wheels(): string[] {
  return readdirSync(WHEELS).map((name) => path.join(WHEELS, name));
}

async function expectSuccess(program: string, ...args: string[]): Promise<void> {
  const { ok, output } = await runProgram(program, args);
  // The summary of a run shows only the start of this message.
  const failures = output.match(/^(?:E {3}|FAILED ).*\n/gm) ?? [];
  expect(ok, failures.slice(-1).concat(failures.slice(0, 3), output).join("")).toBe(true);
}
