// Runs the workflow table against both SDKs. All cases start together, and each test awaits one outcome.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { PythonPackage } from "../languages/python-package.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";
import { Deployment } from "./workflows/deployment.js";
import { CASES, RACE_CASES } from "./workflows/table.js";

const python = new PythonPackage();
let mesh: MeshProcess;

beforeAll(async () => {
  const config = { retries: { backoff: { delayMs: 10 } }, tasks: { acceptUnknownTypes: true } };
  mesh = await MeshProcess.start({ nodes: 1, config });
  await waitFor("the mesh queues events", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
});
afterAll(() => mesh.close());

describe.for([
  ["typescript", process.execPath, "programs.mjs"],
  ["python-async", python.interpreter, "programs_async.py"],
  ["python-blocking", python.interpreter, "programs_blocking.py"],
] as const)("%s", { concurrent: true }, ([sdk, ...command]) => {
  const cases = sdk === "python-blocking" ? CASES : [...RACE_CASES, ...CASES];
  let deployment: Deployment | undefined;
  let started: Promise<void> | undefined;
  afterAll(() => deployment?.close());

  test.for(cases)(
    "%s",
    { concurrent: false },
    async ([name, { calls, mails = [], error }], context) => {
      if (command[0] === python.interpreter) python.skipIfMissing(context);
      deployment ??= new Deployment(mesh, sdk, command);
      await (started ??= deployment.start(cases));

      expect(await deployment.outcomes.get(name)).toEqual({
        status: error === undefined ? "completed" : "dead",
        error: error && (expect.stringMatching(error) as unknown),
        calls,
        mails,
      });
    },
  );
});
