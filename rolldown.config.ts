// How what runs is built: the modules of src and of the packages that they use, joined into few files below
// dist, since a process of a node would otherwise spend more than a second looking for a thousand of them.
import path from "node:path";
import { fileURLToPath } from "node:url";
import { defineConfig, type Plugin } from "rolldown";

const root = fileURLToPath(new URL(".", import.meta.url));
const src = path.join(root, "src");

/** What is started or imported from outside, by its path below src; each is found at the same path below dist. */
const ENTRIES = [
  "cli/child",
  "cli/main",
  "cli/launcher/redis/redis-keeper",
  "cli/launcher/redis/redis-server",
  "platform/config/write-schema",
  "platform/lifeline/lifeline",
  "platform/lifeline/lifeline-thread",
  "raft/storage/index",
  "worker/typescript/register",
  "worker/typescript/strip-types",
  "worker/host/host-process",
  "worker/host/host-thread",
  "worker/threads/thread",
];

const APART = [
  // What an application's code uses besides must be the same module: spans nest by it.
  /^@opentelemetry\/api/,
  // These start threads from files of their own, or are not JavaScript.
  ...["@swc/wasm-typescript", "fs-native-extensions", "pino", "pino-pretty"],
  // Optional: only `taskmesh outbox` loads it.
  "pg",
];

const MODULE_URL = /import\.meta\.url/g;
const FOLDER = /\b__dirname\b/g;
const MARKED = /"at:([^"]+)"/g;

/** Lets each module see the place that it would have if it were not joined with others. */
function placesKept(): Plugin {
  return {
    name: "places-kept",
    transform(code, id) {
      const file = path.relative(root, id.replace(/^\0/, ""));
      if (file.startsWith("src") && MODULE_URL.test(code)) {
        const built = file.replace(/^src/, "dist").replace(/\.ts$/, ".js");
        return code.replace(MODULE_URL, `new URL("at:${built}", import.meta.url).href`);
      }
      // Packages that read files beside their own.
      const [, name, below] = /node_modules\/((?:@[^/]+\/)?[^/]+)\/(.*)$/.exec(file) ?? [];
      if (name === undefined || below === undefined || !FOLDER.test(code)) return undefined;
      const folder = `require("node:path").join(require("node:path").dirname(require.resolve("${name}/package.json")), "${path.dirname(below)}")`;
      return code.replace(FOLDER, folder);
    },
    renderChunk(code, chunk) {
      const from = path.dirname(path.join("dist", chunk.fileName));
      return code.replace(MARKED, (_, file: string) => JSON.stringify(path.relative(from, file)));
    },
  };
}

export default defineConfig({
  input: Object.fromEntries(ENTRIES.map((entry) => [entry, path.join(src, `${entry}.ts`)])),
  platform: "node",
  // Its default entry is UMD, whose require calls a bundler cannot follow.
  resolve: { alias: { "jsonc-parser": "jsonc-parser/lib/esm/main.js" } },
  external: APART,
  plugins: [placesKept()],
  // As they are in the source, for those who read a stack.
  optimization: { inlineConst: false },
  output: {
    dir: path.join(root, "dist"),
    entryFileNames: "[name].js",
    chunkFileNames: "chunks/[name]-[hash].js",
    keepNames: true,
    sourcemap: true,
  },
});
