// Builds the SDK into dist/sdk: self-contained CommonJS with thin ES module wrappers. The output
// never locates a file at run time, so an application can bundle it again in either format.
import { readdirSync, readFileSync } from "node:fs";
import { isBuiltin } from "node:module";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { defineConfig, type OutputBundle, type OutputChunk, type Plugin } from "rolldown";

const root = fileURLToPath(new URL(".", import.meta.url));
const src = path.join(root, "src");

const PUBLIC_ENTRIES = [
  "client/index",
  "worker/index",
  "outbox/index",
  "bullmq/index",
  "testing/index",
];
/** They have no exports, so they need no ES module wrappers. */
const PRELOAD_ENTRIES = ["bullmq/register", "bullmq/compat"];
const THREAD_ENTRY = "worker/thread/thread";
/** Valid from every entry point and chunk. */
const THREAD_MODULES = "../worker/thread-modules.cjs";

const SCRIPT_READ = 'readFileSync(new URL(`./scripts/${file}`, import.meta.url), "utf8")';
const THREAD_MODULES_READ =
  /createRequire\(import\.meta\.url\)\(\s*"[^"]+\/thread-modules\.cjs",?\s*\)/;

const read = (...parts: string[]): string => readFileSync(path.join(...parts), "utf8");

function chunkOf(bundle: OutputBundle, file: string): OutputChunk {
  const chunk = bundle[file];
  if (chunk?.type !== "chunk") throw new Error(`the SDK depends on ${file}, which is not bundled`);
  return chunk;
}

/** Replaces reads of the package's own files with their content, and rejects any that remain. */
const embedFiles: Plugin = {
  name: "embed-files",
  transform: {
    filter: { code: "import.meta" },
    handler(code, id) {
      if (id === path.join(src, "platform/config/version.ts")) {
        return 'export { version as VERSION } from "../../../package.json";';
      }
      const embedded = code
        .replace(THREAD_MODULES_READ, `require("${THREAD_MODULES}")`)
        .replace(SCRIPT_READ, () => {
          const folder = path.join(path.dirname(id), "scripts");
          const scripts = readdirSync(folder).map((file) => [file, read(folder, file)]);
          return `new Map(${JSON.stringify(scripts)}).get(file)`;
        });
      if (embedded.includes("import.meta")) this.error(`${id}: SDK code cannot use import.meta`);
      return embedded;
    },
  },
};

const TIMERS = ["Timeout", "Interval", "Immediate"].flatMap((kind) => [
  `set${kind}`,
  `clear${kind}`,
]);
const REAL_TIMERS = "\0real-timers";
const REAL_TIMER_PROMISES = "\0real-timer-promises";

/**
 * Captures the timers when the SDK loads, for its dependencies too. An application's tests may install fake
 * timers later, which would stop every connection.
 */
const captureTimers: Plugin = {
  name: "capture-timers",
  resolveId(source, importer) {
    if (source === REAL_TIMERS) return source;
    const isPromises = source === "node:timers/promises" && importer !== REAL_TIMER_PROMISES;
    return isPromises ? REAL_TIMER_PROMISES : undefined;
  },
  load(id) {
    const capture = (module: string, names: readonly string[]): string =>
      `import timers from "${module}"; export const { ${names.join(", ")} } = timers;`;
    if (id === REAL_TIMERS) return capture("node:timers", TIMERS);
    return id === REAL_TIMER_PROMISES
      ? capture("node:timers/promises", ["setTimeout", "setImmediate"])
      : undefined;
  },
};

/** An ES module bundle has no `require`. */
const loadBuiltins: Plugin = {
  name: "load-builtins",
  renderChunk: (code) =>
    code.replace(/(?<![\w$.])require\("([^"]+)"\)/g, (call, name: string) =>
      isBuiltin(name) ? `(process.getBuiltinModule("${name}"))` : call,
    ),
};

/** One wide character would make V8 hold the whole file at two bytes per character. */
const escapeToAscii: Plugin = {
  name: "escape-to-ascii",
  generateBundle(_, bundle) {
    for (const chunk of Object.values(bundle)) {
      if (chunk.type !== "chunk") continue;
      chunk.code = chunk.code.replace(
        /[\u0080-\uffff]/g,
        (wide) => `\\u${wide.charCodeAt(0).toString(16).padStart(4, "0")}`,
      );
    }
  },
};

/**
 * Stores the connection thread's modules as string literals, which bundlers leave unchanged. At run time they are
 * kept outside the heap, because V8 lets a busy heap grow to four times its live size.
 */
const embedThread: Plugin = {
  name: "embed-thread",
  generateBundle(_, bundle) {
    const modules: string[] = [];
    const files = new Set([`${THREAD_ENTRY}.cjs`]);
    for (const file of files) {
      const { code, imports, dynamicImports } = chunkOf(bundle, file);
      modules.push(`${JSON.stringify(file)}: Buffer.from(${JSON.stringify(code)}, "latin1")`);
      for (const name of [...imports, ...dynamicImports]) if (!isBuiltin(name)) files.add(name);
    }
    const fileName = path.join("worker", THREAD_MODULES);
    this.emitFile({
      type: "asset",
      fileName,
      source: `module.exports = {${modules.join(",\n")}};\n`,
    });
  },
};

/** `import` and `require` share one copy of the code. */
const wrapAsModules: Plugin = {
  name: "wrap-as-modules",
  generateBundle(_, bundle) {
    for (const entry of PUBLIC_ENTRIES) {
      const names = chunkOf(bundle, `${entry}.cjs`).exports.join(", ");
      const source = `export { ${names} } from "./index.cjs";\n`;
      this.emitFile({ type: "asset", fileName: `${entry}.js`, source });
    }
  },
};

const collectLicenses: Plugin = {
  name: "collect-licenses",
  generateBundle() {
    const folders = [...this.getModuleIds()].flatMap(
      (id) => /^\/.*\/node_modules\/(?:@[^/]+\/)?[^/]+/.exec(id)?.[0] ?? [],
    );
    const notices = [...new Set(folders)].sort().map((folder) => {
      const { name, version, license } = JSON.parse(read(folder, "package.json")) as Record<
        "name" | "version" | "license",
        string
      >;
      const files = readdirSync(folder).filter((file) => /^(licen[sc]e|notice)/i.test(file));
      return [`# ${name} ${version} (${license})`, ...files.map((file) => read(folder, file))];
    });
    const source = notices.flat().join("\n\n");
    this.emitFile({ type: "asset", fileName: "THIRD-PARTY-LICENSES", source });
  },
};

export default defineConfig({
  input: Object.fromEntries(
    [...PUBLIC_ENTRIES, ...PRELOAD_ENTRIES, THREAD_ENTRY].map((entry) => [
      entry,
      path.join(src, `sdk/${entry}.ts`),
    ]),
  ),
  platform: "node",
  // The outbox relay loads the application's own `pg`, and the BullMQ entries its `bullmq`.
  external: [THREAD_MODULES, "pg", "bullmq"],
  makeAbsoluteExternalsRelative: false,
  transform: { inject: Object.fromEntries(TIMERS.map((name) => [name, [REAL_TIMERS, name]])) },
  plugins: [
    embedFiles,
    captureTimers,
    loadBuiltins,
    escapeToAscii,
    embedThread,
    wrapAsModules,
    collectLicenses,
  ],
  optimization: { inlineConst: false },
  output: {
    dir: path.join(root, "dist/sdk"),
    format: "cjs",
    strict: true,
    // Jest supports import() only behind a flag.
    dynamicImportInCjs: false,
    entryFileNames: "[name].cjs",
    chunkFileNames: "chunks/[name].cjs",
    keepNames: true,
    comments: { legal: true, annotation: false, jsdoc: false },
  },
});
