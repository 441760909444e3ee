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
import { checkOrder, type Verdict } from "./sagas/check-order.js";
import { generateOrder } from "./sagas/orders.js";

export const SDKS = ["typescript", "python-async", "python-blocking"] as const;
export type CaseTest = readonly [name: string, handler: HandlerKind, spec: Case];

const CONCURRENT_ORDERS = 40;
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
    describe("cases", { concurrent: false }, () => {
      let target: Target | undefined;
      const checks = new Map<string, Promise<void>>();
      afterAll(() => target?.deployment.close());

      for (const [name] of cases)
        test(name, async (context) => {
          if (target === undefined) {
            target = await this.deploy(context, sdk, { flags });
            const selected = context.task.suite?.tasks.filter(({ mode }) => mode !== "skip");
            for (const [other, handler, spec] of cases)
              if (selected?.some((one) => one.name === other))
                checks.set(other, checkCase(target, handler, spec));
            void Promise.allSettled(checks.values());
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
      const queue = seeds.values();
      const verdicts = new Map<number, Verdict>();

      await Promise.all(
        Array.from({ length: CONCURRENT_ORDERS }, async () => {
          for (const seed of queue)
            verdicts.set(seed, await checkOrder(target, generateOrder(seed, sdk)));
        }),
      );

      const failures = [...verdicts]
        .filter(([, { violations }]) => violations.length > 0)
        .map(([seed, verdict]) =>
          JSON.stringify({ seed, ...verdict, order: generateOrder(seed, sdk) }),
        );
      expect(failures.length, failures.slice(0, 10).join("\n\n")).toBe(0);
      if (seeds.length < runs) return;
      const statuses = [...verdicts.values()].flatMap(({ endings }) =>
        endings.map(({ status }) => status),
      );
      expect(new Set(statuses)).toEqual(new Set(["completed", "dead", "cancelled", "stopped"]));
      expect(target.deployment.kills).toBeGreaterThan(0);
    });
  }
}
