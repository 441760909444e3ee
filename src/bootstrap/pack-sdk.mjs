// `npm run pack:sdk [DIRECTORY]`: packs dist/sdk as `taskmesh-sdk` and prints the tarball's path.
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { runTool } from "./run-tool.mjs";
import { packageRoot, printSetupError, setup, SetupError } from "./setup.mjs";

const PACKAGE_NAME = "taskmesh-sdk";
const ENTRIES = ["client", "worker", "outbox", "bullmq", "testing"];
const BUILD_DIR = join(packageRoot, "dist/sdk");

const { version, license, engines, peerDependencies } = JSON.parse(
  readFileSync(join(packageRoot, "package.json"), "utf8"),
);

const manifest = {
  name: PACKAGE_NAME,
  version,
  description: "The taskmesh client and worker, without the server.",
  license,
  type: "module",
  private: true,
  engines,
  peerDependencies: { ...peerDependencies, pg: "^8.11.0" },
  peerDependenciesMeta: { bullmq: { optional: true }, pg: { optional: true } },
  exports: {
    ...Object.fromEntries(
      ENTRIES.map((entry) => [
        `./${entry}`,
        { require: `./${entry}/index.cjs`, default: `./${entry}/index.js` },
      ]),
    ),
    "./bullmq/register": "./bullmq/register.cjs",
    "./bullmq/compat": "./bullmq/compat.cjs",
    "./package.json": "./package.json",
  },
};

/**
 * Bundles the declarations that the public API reaches, including those of protobuf, which the
 * application does not have.
 * @param {string} folder
 */
async function writeTypes(folder) {
  // A fresh clone has these only after setup.
  const { build } = await import("rolldown");
  const { dts } = await import("rolldown-plugin-dts");
  await build({
    input: Object.fromEntries(
      ENTRIES.map((entry) => [entry, join(BUILD_DIR, entry, "index.d.ts")]),
    ),
    external: (id) => !/^[./]/.test(id) && !id.startsWith("@bufbuild/protobuf"),
    plugins: [dts({ dtsOnly: true, tsconfig: false })],
    output: {
      dir: folder,
      entryFileNames: "[name]/index.d.cts",
      chunkFileNames: "chunks/types.d.cts",
    },
  });
  writeFileSync(join(folder, "bullmq/register.d.cts"), "export {};\n");
  cpSync(join(BUILD_DIR, "bullmq/compat.d.ts"), join(folder, "bullmq/compat.d.cts"));
  for (const entry of ENTRIES) {
    writeFileSync(join(folder, entry, "index.d.ts"), 'export * from "./index.cjs";\n');
  }
}

const destination = resolve(process.env["INIT_CWD"] ?? ".", process.argv[2] ?? ".");
const staging = mkdtempSync(join(tmpdir(), `${PACKAGE_NAME}-`));
try {
  await setup();
  cpSync(BUILD_DIR, staging, { recursive: true, filter: (file) => !file.endsWith(".d.ts") });
  cpSync(join(packageRoot, "LICENSE"), join(staging, "LICENSE"));
  writeFileSync(join(staging, "package.json"), `${JSON.stringify(manifest, undefined, 2)}\n`);
  await writeTypes(staging);
  mkdirSync(destination, { recursive: true });
  const args = ["pack", staging, "--loglevel=error", "--pack-destination", destination];
  const packed = await runTool("npm", args, { cwd: staging });
  if (!packed.ok) throw new SetupError(`npm pack failed: ${packed.exit}`, packed.output);
  console.log(join(destination, `${PACKAGE_NAME}-${version}.tgz`));
} catch (error) {
  printSetupError(error);
  process.exitCode = 1;
} finally {
  rmSync(staging, { recursive: true, force: true });
}
