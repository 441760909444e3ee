// Runs the workflow table against both SDKs. All cases start together, and each test awaits one outcome.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { PythonPackage } from "../languages/python-package.js";
import { fillRedis } from "../../support/full-redis.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";
import { Deployment } from "./workflows/deployment.js";
import type { Case } from "./workflows/run.js";
import { CASES, RACE_CASES } from "./workflows/table.js";

const python = new PythonPackage();
const SDKS = [
  ["typescript", process.execPath, "programs.mjs"],
  ["python-async", python.interpreter, "programs_async.py"],
  ["python-blocking", python.interpreter, "programs_blocking.py"],
] as const;
const EVENT_PROGRAMS = ["chat", "approval", "subscription", "wrapped", "unwrapped"];
/** Otherwise, only programs with children run with faults on a full Redis. */
const FULL_TABLE = process.env["WORKFLOWS_FULL"] === "true";
let mesh: MeshProcess;

beforeAll(async () => {
  const config = { retries: { backoff: { delayMs: 10 } }, tasks: { acceptUnknownTypes: true } };
  mesh = await MeshProcess.start({ nodes: 1, config });
  await waitFor("the mesh queues events", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
});
afterAll(() => mesh.close());

function outcomeOf({ calls, mails = [], error, isCancelled }: Case): object {
  const status = isCancelled ? "cancelled" : error === undefined ? "completed" : "dead";
  return { status, error: error && (expect.stringMatching(error) as unknown), calls, mails };
}

describe.for(SDKS)("%s", { concurrent: true }, ([sdk, ...command]) => {
  const cases = sdk === "python-blocking" ? CASES : [...RACE_CASES, ...CASES];
  let deployment: Deployment | undefined;
  let started: Promise<void> | undefined;
  afterAll(() => deployment?.close());

  test.for(cases)("%s", { concurrent: false }, async ([name, spec], context) => {
    if (command[0] === python.interpreter) python.skipIfMissing(context);
    deployment ??= new Deployment(mesh, sdk, command);
    await (started ??= deployment.start(cases));

    expect(await deployment.outcomes.get(name)).toEqual(outcomeOf(spec));
  });
});

test("the table has the same outcomes on a full Redis", async (context) => {
  python.skipIfMissing(context);
  // A full Redis rejects the events of a producer.
  const cases = CASES.filter(([, { program }]) => !EVENT_PROGRAMS.includes(program)).filter(
    ([name, { mails }]) => FULL_TABLE || mails !== undefined || !name.includes(","),
  );
  const deployments = SDKS.map(([sdk, ...command]) => new Deployment(mesh, `full-${sdk}`, command));
  context.onTestFinished(() => deployments.forEach((one) => one.close()));
  await mesh.http.expectOk("POST", "/queues/default/pause");
  await Promise.all(deployments.map((one) => one.start(cases)));
  context.onTestFinished(await fillRedis(mesh));
  await mesh.http.expectOk("POST", "/queues/default/resume");

  for (const { sdk, outcomes } of deployments)
    for (const [name, spec] of cases)
      expect(await outcomes.get(name), `${sdk}: ${name}`).toEqual(outcomeOf(spec));
});
