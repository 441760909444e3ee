// Declares the tests of a file, on one mesh: cases and generated orders, for each interpreter.
import { type Client, connect } from "taskmesh/client";
import { afterAll, beforeAll, describe, expect, test, type TestContext } from "vitest";
import { SUPPORTED_VERSION } from "../../../../src/queue/state/mesh-version.js";
import { MeshProcess } from "../../../support/mesh-process.js";
import { waitFor } from "../../../support/wait-for.js";
import { PythonPackage } from "../../languages/python-package.js";
import type { Case, HandlerKind, Sdk } from "./case.js";
import { checkCase } from "./check-case.js";
import { Deployment, type DeploymentOptions } from "./deployment.js";
import type { Target } from "./run.js";
import { checkOrder } from "./sagas/check-order.js";
import { generateOrder } from "./sagas/orders.js";

export const SDKS = ["typescript", "python-async", "python-blocking"] as const;
export type CaseTest = readonly [name: string, handler: HandlerKind, spec: Case];

/** With more tasks at once, a busy machine would exceed the timeouts of their steps. */
const CONCURRENCY = 24;
/** Each kill also interrupts the other orders, at whatever point they have reached. */
const REQUESTS_PER_KILL = 100;
const LONG_TEST_MS = 1_200_000;

export class Suite {
  mesh!: MeshProcess;
  #client!: Client;
  readonly #python = new PythonPackage();

  /** Call at the top level of a test file. */
  constructor() {
    beforeAll(async () => {
      const retries = { backoff: { delayMs: 10 }, maxLosses: 1_000 };
      const config = { retries, tasks: { acceptUnknownTypes: true } };
      this.mesh = await MeshProcess.start({ nodes: 1, config });
      await waitFor("the mesh has its newest version", () =>
        this.mesh.http.supportsVersion(SUPPORTED_VERSION),
      );
      this.#client = await connect({
        nodes: `127.0.0.1:${String(this.mesh.ports[1])}`,
        timeoutMs: 60_000,
      });
    });
    afterAll(() => Promise.all([this.#client.close(), this.mesh.close()]));
  }

  /** Starts a worker. The caller closes its deployment. */
  async deploy(
    context: TestContext,
    sdk: Sdk,
    extra: Partial<DeploymentOptions> = {},
  ): Promise<Target> {
    if (sdk !== "typescript") this.#python.skipIfMissing(context);
    const options = { sdk, python: this.#python.interpreter, ...extra };
    return { client: this.#client, deployment: await Deployment.start(this.mesh, options) };
  }

  /** The first test starts all the selected cases, and each test awaits its own. */
  describeCases(sdk: Sdk, cases: readonly CaseTest[], flags: readonly string[] = []): void {
    describe("cases", { concurrent: false, timeout: LONG_TEST_MS }, () => {
      let target: Target | undefined;
      let checks = new Map<string, Promise<void>>();
      afterAll(() => target?.deployment.close());

      for (const [name] of cases)
        test(name, async (context) => {
          if (target === undefined) {
            target = await this.deploy(context, sdk, { flags });
            const tests = context.task.suite?.tasks.filter(({ mode }) => mode !== "skip");
            const selected = new Set(tests?.map((one) => one.name));
            checks = startCases(
              target,
              cases.filter(([other]) => selected.has(other)),
            );
          }
          await (checks.get(name) ?? expect.unreachable("the case has not started"));
        });
    });
  }

  /** `SEED` and `RUNS` override the range of seeds. */
  testOrders(sdk: Sdk, firstSeed: number, runs: number): void {
    const name = "every generated order is paid once and shipped, or neither";
    test(name, { timeout: LONG_TEST_MS, concurrent: false }, async (context) => {
      const target = await this.deploy(context, sdk, { requestsPerKill: REQUESTS_PER_KILL });
      context.onTestFinished(() => target.deployment.close());
      const first = Number(process.env["SEED"] ?? firstSeed);
      const seeds = Array.from(
        { length: Number(process.env["RUNS"] ?? runs) },
        (_, index) => first + index,
      );
      const limit = limiter(CONCURRENCY);

      const verdicts = await Promise.all(
        seeds
          .map((seed) => generateOrder(seed, sdk))
          .map(async (order) => ({
            seed: order.seed,
            ...(await limit(() => checkOrder(target, order))),
            order,
          })),
      );

      const failures = verdicts
        .filter(({ violations }) => violations.length > 0)
        .map((verdict) => JSON.stringify(verdict));
      expect(failures.length, failures.slice(0, 10).join("\n\n")).toBe(0);
      if (seeds.length < runs) return;
      const statuses = verdicts.flatMap(({ endings }) => endings.map(({ status }) => status));
      expect(new Set(statuses)).toEqual(new Set(["completed", "dead", "cancelled", "stopped"]));
      expect(target.deployment.kills).toBeGreaterThan(0);
    });
  }
}

/** The cases with a kill run last and together, so that one kill serves them all. */
function startCases(target: Target, cases: readonly CaseTest[]): Map<string, Promise<void>> {
  const limit = limiter(CONCURRENCY);
  const hasKill = ([, , { script = [] }]: CaseTest) =>
    script.some((action) => action.do === "kill");
  const checks = new Map<string, Promise<void>>();
  for (const [name, handler, spec] of cases.filter((one) => !hasKill(one)))
    checks.set(
      name,
      limit(() => checkCase(target, handler, spec)),
    );
  const others = Promise.allSettled(checks.values());
  for (const [name, handler, spec] of cases.filter(hasKill))
    checks.set(
      name,
      others.then(() => checkCase(target, handler, spec)),
    );
  // Each rejection is reported by its own test, later.
  void Promise.allSettled(checks.values());
  return checks;
}

function limiter(concurrency: number): <T>(work: () => Promise<T>) => Promise<T> {
  const waiting: (() => void)[] = [];
  let free = concurrency;
  return async (work) => {
    if ((free -= 1) < 0) await new Promise<void>((resolve) => waiting.push(resolve));
    try {
      return await work();
    } finally {
      free += 1;
      waiting.shift()?.();
    }
  };
}
