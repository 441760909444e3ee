// Tests that `taskmesh up --watch` reloads handlers without a restart.
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { afterAll, beforeAll, expect, test } from "vitest";
import { MeshProcess } from "../support/mesh-process.js";
import { waitFor } from "../support/wait-for.js";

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
}, 60_000);

/** Returns the distinct results of enough tasks to reach every node. */
async function answers(type: string): Promise<ReadonlySet<unknown>> {
  const tasks = await Promise.all(Array.from({ length: 12 }, () => mesh.http.submit({ type })));
  const ended = await Promise.all(tasks.map(({ id }) => mesh.http.ended(id)));
  return new Set(ended.map(({ result }) => result));
}

test("every node reloads a changed import without restarting", async () => {
  await mesh.whole();
  const pids = mesh.nodeIds.map((id) => mesh.nodePid(id));
  expect(await answers("which")).toEqual(new Set(["first"]));

  write("name.ts", "export const name: string = ;");
  await waitFor("up reports the failed reload", () => mesh.said().includes("the nodes keep the previous handlers"));
  expect(mesh.said()).toContain(`${path.join(folder, "name.ts")}:1`);
  expect(await answers("which")).toEqual(new Set(["first"]));

  const more = "export default { which: () => name, more: () => 1 };";
  write("handlers.ts", `import { name } from "./name.ts";\n${more}`);
  write("name.ts", 'export const name: string = "second";');
  await waitFor("every node has reloaded the handlers", () => mesh.said().includes("reloaded the handlers on every node"));
  await waitFor("every node returns the new result", async () => {
    const given = await answers("which");
    return given.size === 1 && given.has("second");
  });
  expect(await answers("more")).toEqual(new Set([1]));
  expect(mesh.nodeIds.map((id) => mesh.nodePid(id))).toEqual(pids);
}, 60_000);
