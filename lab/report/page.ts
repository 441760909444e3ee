// Builds the trace page: one HTML file that needs no server or network.
import { readFileSync } from "node:fs";
import path from "node:path";
import { build } from "rolldown";
import { packageRoot } from "../../src/bootstrap/setup.mjs";
import type { Failure } from "../check/verdict.js";
import type { Exercise } from "../exercises.js";
import { pageData } from "./page-data.js";

const VIEWER = path.join(packageRoot, "lab/report/viewer");

export async function tracePage({ name, relevant }: Exercise, failure: Failure): Promise<string> {
  const { output } = await build({
    input: path.join(VIEWER, "viewer.tsx"),
    tsconfig: path.join(VIEWER, "tsconfig.json"),
    write: false,
    output: { format: "iife", minify: true },
  });
  // The learner's text must not be able to close the script element.
  const data = JSON.stringify(pageData(name, failure, relevant)).replaceAll("<", "\\u003c");
  return `<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<title>${name}: ${failure.property.name} - taskmesh lab</title>
<link rel="icon" href="data:,">
<style>${readFileSync(path.join(VIEWER, "viewer.css"), "utf8")}</style>
<script id="trace" type="application/json">${data}</script>
<script type="module">${output[0].code}</script>
</html>
`;
}
