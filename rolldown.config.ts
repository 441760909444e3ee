// Bundles src and its dependencies into a few files in dist. Without bundling, a node would spend more than a
// second at startup resolving a thousand modules.
import path from "node:path";
import { fileURLToPath } from "node:url";
import { defineConfig, type Plugin } from "rolldown";

const root = fileURLToPath(new URL(".", import.meta.url));
const src = path.join(root, "src");

/** Modules that are started or imported by path, relative to src. Each has the same path in dist. */
const ENTRIES = [
  "cli/child",
  "cli/main",
  "launcher/redis/redis-server",
  "node/recovery/backup-process",
  "platform/config/write-schema",
  "platform/lifeline/lifeline",
  "platform/lifeline/lifeline-thread",
  "raft/storage/index",
  "worker/typescript/register",
  "worker/host/host-process",
  "worker/host/host-thread",
  "worker/threads/thread",
];

const EXTERNAL = [
  // Spans nest correctly only if taskmesh and the application share one instance of this module.
  /^@opentelemetry\/api/,
  // These start threads from their own files.
  "pino",
  "pino-pretty",
  // Optional: only `taskmesh outbox` loads it.
  "pg",
];

const MODULE_URL = /import\.meta\.url/g;
const DIRNAME = /\b__dirname\b/g;
const PATH_PLACEHOLDER = /"at:([^"]+)"/g;

/** Rewrites `import.meta.url` and `__dirname` to the values that they would have without bundling. */
function preserveModulePaths(): Plugin {
  return {
    name: "preserve-module-paths",
    transform(code, id) {
      const file = path.relative(root, id.replace(/^\0/, ""));
      if (file.startsWith("src") && MODULE_URL.test(code)) {
        const built = file.replace(/^src/, "dist").replace(/\.ts$/, ".js");
        return code.replace(MODULE_URL, `new URL("at:${built}", import.meta.url).href`);
      }
      // Some packages read files relative to their own directory.
      const [, name, subpath] = /node_modules\/((?:@[^/]+\/)?[^/]+)\/(.*)$/.exec(file) ?? [];
      if (name === undefined || subpath === undefined || !DIRNAME.test(code)) return undefined;
      const folder = `require("node:path").join(require("node:path").dirname(require.resolve("${name}/package.json")), "${path.dirname(subpath)}")`;
      return code.replace(DIRNAME, folder);
    },
    renderChunk(code, chunk) {
      const from = path.dirname(path.join("dist", chunk.fileName));
      return code.replace(PATH_PLACEHOLDER, (_, file: string) =>
        JSON.stringify(path.relative(from, file)),
      );
    },
  };
}

export default defineConfig({
  input: Object.fromEntries(ENTRIES.map((entry) => [entry, path.join(src, `${entry}.ts`)])),
  platform: "node",
  // Its default entry is UMD, whose require calls a bundler cannot follow.
  resolve: { alias: { "jsonc-parser": "jsonc-parser/lib/esm/main.js" } },
  external: EXTERNAL,
  plugins: [preserveModulePaths()],
  // Keeps constants as they are in the source, for anyone who follows a stack trace.
  optimization: { inlineConst: false },
  output: {
    dir: path.join(root, "dist"),
    entryFileNames: "[name].js",
    chunkFileNames: "chunks/[name]-[hash].js",
    keepNames: true,
    sourcemap: true,
  },
});
