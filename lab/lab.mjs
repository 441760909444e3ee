// The entry point of `npm run lab`. Sets up a fresh clone, then bundles and runs main.ts.
import { rmSync } from "node:fs";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { packageRoot, printSetupError, setup } from "../src/bootstrap/setup.mjs";

try {
  await setup();
} catch (error) {
  printSetupError(error);
  process.exit(1);
}

// Imported after the setup, which installs it.
const { build } = await import("rolldown");
// Below node_modules, so that the bundle can import packages.
const file = join(packageRoot, `node_modules/.cache/taskmesh-lab/main-${process.pid}.mjs`);
const setupUrl = pathToFileURL(join(packageRoot, "src/bootstrap/setup.mjs")).href;
await build({
  input: join(packageRoot, "lab/cli/main.ts"),
  platform: "node",
  external: [/^rolldown/, /^@grpc\//, "typescript"],
  plugins: [
    {
      // setup.mjs finds the repository from its own location, so it cannot be bundled.
      name: "setup-stays-in-place",
      resolveId: (id) => (id.endsWith("/setup.mjs") ? { id: setupUrl, external: true } : null),
    },
  ],
  output: { file },
});
const { main } = await import(pathToFileURL(file).href).finally(() => rmSync(file));
await main(process.argv.slice(2));
