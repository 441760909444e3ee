// Bundles a copy of BullMQ, by default from its ES module build, which only bundlers load.
import path from "node:path";
import { build } from "rolldown";
import { packageRoot } from "../../../../support/built-cli.js";

/** @param name the name of the copy in package.json */
export async function bundleBullmq(
  name: string,
  file: string,
  format: "cjs" | "esm" = "esm",
): Promise<string> {
  const input = path.join(packageRoot, "node_modules", name, "dist", format, "index.js");
  const external = ["pg", "redis", "bullmq-otel"];
  await build({
    input,
    external,
    platform: "node",
    logLevel: "silent",
    output: { file, format: "cjs" },
  });
  return file;
}
