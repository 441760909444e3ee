// Bundles the simulation, with a copy of the Lua scripts, into a temporary folder. It runs in a process of its own
// because it replaces the timers. Later edits of the source do not affect a run.
import { cpSync, mkdtempSync, symlinkSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { fileURLToPath } from "node:url";
import { build } from "vite";
import { countBranches } from "./instrument.mjs";

const ROOT = fileURLToPath(new URL("../../..", import.meta.url));
/** The real generator remembers its last ID, which would make a run depend on the one before it. */
const TASK_IDS = 'import { ulid } from "ulid"; export const createTaskIdGenerator = () => ulid;';
/** The kernel's generator has no seed. */
const FRESH_RANDOM = `import crypto from "node:crypto";
export const freshId = (length = 32) =>
  crypto.createHash("sha256").update(crypto.randomUUID()).digest("hex").slice(0, length);`;

/**
 * Returns the folder, whose entry point is main.mjs.
 *
 * @param {(file: string, source: string) => string} edit changes a TypeScript module before it is compiled
 */
export async function compile(edit = (_file, source) => source) {
  const folder = mkdtempSync(join(tmpdir(), "taskmesh-queue-simulation-"));
  await build({
    root: ROOT,
    configFile: false,
    logLevel: "error",
    plugins: [
      {
        name: "simulation",
        enforce: "pre",
        transform: (source, file) => {
          if (file.endsWith("/transport/task-ids.ts")) return TASK_IDS;
          if (file.endsWith("/transport/fresh-random.ts")) return FRESH_RANDOM;
          let edited = edit(file, source);
          // The limits of the reserve become KiB, so that small writes reach them.
          if (file.endsWith("/requests/reserve.ts"))
            edited = edited.replace("MIB = 1_048_576", "MIB = 1_024");
          return file.includes("/src/queue/leader/")
            ? countBranches(basename(file), edited)
            : edited;
        },
      },
    ],
    build: {
      ssr: "test/simulation/queue/main.ts",
      outDir: folder,
      target: "node26",
      rolldownOptions: {
        output: { entryFileNames: "main.mjs" },
        treeshake: { moduleSideEffects: false },
      },
    },
  });
  for (const scripts of ["src/queue/redis/scripts", "src/platform/redis/scripts"])
    cpSync(join(ROOT, scripts), join(folder, "scripts"), { recursive: true });
  symlinkSync(join(ROOT, "node_modules"), join(folder, "node_modules"));
  return folder;
}
