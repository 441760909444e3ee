// How the dashboard is built: src/dashboard into dist/dashboard, which the gateway serves. What is text is
// compressed here, once, and not at each request.
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { brotliCompressSync, constants, gzipSync } from "node:zlib";
import { Marked } from "marked";
import { defineConfig, type Plugin } from "vite";

const root = fileURLToPath(new URL("src/dashboard", import.meta.url));
const outDir = fileURLToPath(new URL("dist/dashboard", import.meta.url));

/** Lays a `.br` and a `.gz` beside each file. */
function compressed(): Plugin {
  return {
    name: "compressed",
    apply: "build",
    closeBundle() {
      for (const entry of readdirSync(outDir, { recursive: true, withFileTypes: true })) {
        if (!entry.isFile()) continue;
        const file = path.join(entry.parentPath, entry.name);
        const text = readFileSync(file);
        // The highest quality would add seconds to the first start for Swagger UI alone.
        const quality = /^(swagger|reference)/.test(entry.name) ? 5 : constants.BROTLI_MAX_QUALITY;
        const params = { [constants.BROTLI_PARAM_QUALITY]: quality };
        writeFileSync(`${file}.br`, brotliCompressSync(text, { params }));
        writeFileSync(`${file}.gz`, gzipSync(text, { level: 9 }));
      }
    },
  };
}

const markdown = new Marked({
  renderer: {
    // The page has the concepts; what is elsewhere in the docs is named and not linked.
    link({ href, tokens }) {
      const text = this.parser.parseInline(tokens);
      const [, concept] = /^([\w-]+)\.md$/.exec(href) ?? [];
      return concept === undefined ? text : `<a href="#/mesh?learn=${concept}">${text}</a>`;
    },
  },
});

/** Makes HTML of the pages of docs/concepts, so that browsers need not. */
function markdownPages(): Plugin {
  return {
    name: "markdown-pages",
    transform(text, id) {
      if (!id.endsWith(".md")) return undefined;
      const html = JSON.stringify(markdown.parse(text, { async: false }));
      return { code: `export default ${html}`, moduleType: "js" };
    },
  };
}

export default defineConfig({
  root,
  // The gateway may stand behind a proxy, below a path of its own.
  base: "./",
  cacheDir: fileURLToPath(new URL("node_modules/.vite", import.meta.url)),
  plugins: [markdownPages(), compressed()],
  build: {
    outDir,
    emptyOutDir: true,
    rolldownOptions: {
      input: ["index.html", "reference.html"].map((page) => path.join(root, page)),
    },
    // The first browsers with `light-dark()`: the page is drawn for both themes.
    target: ["chrome123", "firefox128", "safari17.5"],
    // The policy that the page is served under takes no address but its own, `data:` neither.
    assetsInlineLimit: 0,
    modulePreload: { polyfill: false },
  },
});
