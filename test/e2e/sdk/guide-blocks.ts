// Runs the guide's JavaScript blocks in the test's process.
import { compileFunction } from "node:vm";
import { codeBlocks } from "../docs/code-blocks.js";

/** The JavaScript block that contains `text`. */
export function findBlock(page: string, text: string): string {
  const code = codeBlocks(`guide/${page}`, "js").find((block) => block.includes(text));
  if (code === undefined) throw new Error(`${page} has no block with ${text}`);
  return code;
}

/** Runs the block that contains `text`, with `scope` as its free variables. */
export function runBlock(page: string, text: string, scope: object): Promise<unknown> {
  const run = compileFunction(`return (async () => { ${findBlock(page, text)} })()`, [], {
    contextExtensions: [scope],
  });
  return (run as () => Promise<unknown>)();
}
