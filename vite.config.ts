// Builds src/dashboard into dist/dashboard, which the gateway serves. Files are compressed at build time instead
// of on each request.
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { brotliCompressSync, constants, gzipSync } from "node:zlib";
import { Marked } from "marked";
import { defineConfig, type Plugin } from "vite";

const root = fileURLToPath(new URL("src/dashboard", import.meta.url));
const outDir = fileURLToPath(new URL("dist/dashboard", import.meta.url));

/** Writes a `.br` and a `.gz` copy of each output file. */
function precompress(): Plugin {
  return {
    name: "precompress",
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
    // The dashboard includes only the concept pages, so other links become plain text.
    link({ href, tokens }) {
      const text = this.parser.parseInline(tokens);
      const [, concept] = /^([\w-]+)\.md$/.exec(href) ?? [];
      return concept === undefined ? text : `<a href="#/mesh?learn=${concept}">${text}</a>`;
    },
  },
});

/** Renders the pages in docs/concepts to HTML, so that the browser needs no Markdown parser. */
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
  // Relative URLs, because a proxy may serve the gateway under a path prefix.
  base: "./",
  cacheDir: fileURLToPath(new URL("node_modules/.vite", import.meta.url)),
  plugins: [markdownPages(), precompress()],
  build: {
    outDir,
    emptyOutDir: true,
    rolldownOptions: {
      input: ["index.html", "reference.html"].map((page) => path.join(root, page)),
    },
    // The oldest browsers that support `light-dark()`, which the themes use.
    target: ["chrome123", "firefox128", "safari17.5"],
    // The Content Security Policy allows only same-origin URLs, so assets cannot be inlined as `data:` URLs.
    assetsInlineLimit: 0,
    modulePreload: { polyfill: false },
  },
});
