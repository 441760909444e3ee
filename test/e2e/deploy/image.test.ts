// Tests the container image without a container engine: its file layout, and how Compose builds it.
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir, userInfo } from "node:os";
import path from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { buildCli, packageRoot, plainEnvironment } from "../../support/built-cli.js";
import { composeServices } from "./compose-services.js";

/** Runs the Dockerfile's last RUN instruction in a temporary root, with this checkout as /app. */
function createImageRoot(): string {
  buildCli();
  const root = mkdtempSync(path.join(tmpdir(), "taskmesh-image-"));
  onTestFinished(() => rmSync(root, { recursive: true }));
  symlinkSync(packageRoot, path.join(root, "app"));
  mkdirSync(path.join(root, "usr/local/bin"), { recursive: true });
  const dockerfile = readFileSync(path.join(packageRoot, "Dockerfile"), "utf8");
  const [, command = ""] = /.*^RUN ([^\n]*)/ms.exec(dockerfile.replaceAll("\\\n", "")) ?? [];
  const { uid, gid } = userInfo();
  const localCommand = command
    .replaceAll(" /", " ./")
    .replace("-o node -g node", `-o ${uid} -g ${gid}`);
  execFileSync("sh", ["-ec", localCommand.replaceAll("ln -s ./", 'ln -s "$PWD"/')], { cwd: root });
  return root;
}

test.each([
  ["tasks.mjs", 'import { defineTasks } from "taskmesh/worker"; import own from "own";'],
  ["tasks.cjs", 'const { defineTasks } = require("taskmesh/worker"), own = require("own");'],
])("/tasks/%s can import taskmesh and its own packages", (name, imports) => {
  const tasks = path.join(createImageRoot(), "tasks");
  writeFileSync(path.join(tasks, name), `${imports} console.log(typeof defineTasks, own);`);
  mkdirSync(path.join(tasks, "node_modules/own"), { recursive: true });
  writeFileSync(path.join(tasks, "node_modules/own/index.js"), 'module.exports = "own";');

  const output = execFileSync(process.execPath, [path.join(tasks, name)], {
    env: plainEnvironment({ NODE_PATH: "" }),
    encoding: "utf8",
  });

  expect(output).toBe("function own\n");
});

test("one Compose service builds the image, and none pulls it", () => {
  const services = [...composeServices("compose.yaml", "deploy/compose/tls.yaml")];
  const users = services.filter(([, { image }]) => image === "taskmesh");

  expect(services.filter(([, { build }]) => build).map(([name]) => name)).toEqual(["image"]);
  expect(new Set(users.map(([, service]) => service.pull_policy))).toEqual(new Set(["never"]));
});
