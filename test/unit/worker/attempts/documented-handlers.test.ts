// Tests that the handler modules in the documentation load and return the documented results.
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import { AttemptContext } from "../../../../src/worker/attempts/attempt-context.js";
import {
  type MeshResponse,
  ABORTED_RESPONSE,
} from "../../../../src/worker/attempts/mesh-requests.js";
import { StopOrder } from "../../../../src/worker/attempts/stop-order.js";
import { loadUserTypes } from "../../../../src/worker/attempts/user-module.js";
import { assignmentOf } from "../../../support/worker/support.js";

let folder = "";
beforeAll(async () => {
  folder = await mkdtemp(join(tmpdir(), "taskmesh-documented-"));
});
afterAll(() => rm(folder, { recursive: true, force: true }));

const root = new URL("../../../../", import.meta.url);

/** Runs a handler from the tasks.mjs that a document shows, and returns its result. */
async function runDocumentedHandler(
  document: string,
  type: string,
  data: unknown,
): Promise<unknown> {
  const text = await readFile(new URL(document, root), "utf8");
  const source = /```js\n(\/\/ tasks\.mjs.*?)```/s.exec(text)?.[1];
  if (source === undefined) throw new Error(`${document} shows no tasks.mjs`);
  const file = join(folder, `${document.replaceAll(/\W/g, "-")}.mjs`);
  await writeFile(file, source);
  const handler = (await loadUserTypes(file)).get(type)?.handler;
  if (handler === undefined) throw new Error(`${document} has no type ${type}`);
  const sendRequest = (): Promise<MeshResponse> => Promise.resolve(ABORTED_RESPONSE);
  const listener = { progress: () => undefined, line: () => undefined, sendRequest };
  const { context } = new AttemptContext({
    ...{ assignment: assignmentOf(type), stopOrder: new StopOrder(), nowMs: () => 0, listener },
  });
  return handler(
    { id: "t", type, data, queue: "q", priority: 5, attempt: 1, metadata: {} },
    context,
  );
}

test.each([["docs/guide/handlers.md", "primes", { below: 3_000 }, { count: 430 }]])(
  "%s: %s",
  async (document, type, data, result) => {
    expect(await runDocumentedHandler(document, type, data)).toEqual(result);
  },
);
