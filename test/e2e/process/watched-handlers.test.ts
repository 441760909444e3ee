// Tests that `taskmesh up --watch` reloads handlers without a restart.
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";

const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-watched-"));
const write = (name: string, text: string) => writeFileSync(path.join(folder, name), text);
let mesh: MeshProcess;

beforeAll(async () => {
  write("handlers.ts", 'import { name } from "./name.ts";\nexport default { which: () => name };');
  write("name.ts", 'export const name: string = "first";');
  const handlers = path.join(folder, "handlers.ts");
  mesh = await MeshProcess.start({ config: { worker: { handlers } }, args: ["--watch"] });
}, 120_000);
afterAll(async () => {
  await mesh.close();
  rmSync(folder, { recursive: true });
});

/** Returns the distinct results of enough tasks to reach every node. */
async function distinctResults(type: string): Promise<ReadonlySet<unknown>> {
  const tasks = await Promise.all(Array.from({ length: 12 }, () => mesh.http.submit({ type })));
  const finished = await Promise.all(tasks.map(({ id }) => mesh.http.waitUntilFinished(id)));
  return new Set(finished.map(({ result }) => result));
}

test("every node reloads a changed import without restarting", async () => {
  await mesh.waitUntilHealthy();
  const pids = mesh.nodeIds.map((id) => mesh.nodePid(id));
  expect(await distinctResults("which")).toEqual(new Set(["first"]));

  write("name.ts", "export const name: string = ;");
  await waitFor("`up` reports the failed reload", () =>
    mesh.stderr().includes("the nodes keep the previous handlers"),
  );
  expect(mesh.stderr()).toContain(`${path.join(folder, "name.ts")}:1`);
  expect(await distinctResults("which")).toEqual(new Set(["first"]));

  const newExports = "export default { which: () => name, more: () => 1 };";
  write("handlers.ts", `import { name } from "./name.ts";\n${newExports}`);
  write("name.ts", 'export const name: string = "second";');
  await waitFor("every node has reloaded the handlers", () =>
    mesh.stderr().includes("reloaded the handlers on every node"),
  );
  await waitFor("every node returns the new result", async () => {
    const results = await distinctResults("which");
    return results.size === 1 && results.has("second");
  });
  expect(await distinctResults("more")).toEqual(new Set([1]));
  expect(mesh.nodeIds.map((id) => mesh.nodePid(id))).toEqual(pids);
});
