// Runs a tool as a child process, and either shows its output or captures it.
import { Buffer } from "node:buffer";
import { spawn } from "node:child_process";

/**
 * @typedef {{ ok: boolean, output: string, exit: string }} ToolResult
 */

/**
 * Runs a tool to completion and captures its output.
 * @param {string} command
 * @param {readonly string[]} args
 * @param {{ cwd: string, env?: NodeJS.ProcessEnv, show?: boolean }} options `show` passes the output
 *   through instead
 * @returns {Promise<ToolResult>}
 */
export function runTool(command, args, options) {
  return new Promise((resolve) => {
    const child = spawn(command, args, {
      cwd: options.cwd,
      env: options.env ?? process.env,
      stdio: ["ignore", options.show ? "inherit" : "pipe", options.show ? "inherit" : "pipe"],
    });
    /** @type {Buffer[]} */
    const chunks = [];
    child.stdout?.on("data", (chunk) => chunks.push(chunk));
    child.stderr?.on("data", (chunk) => chunks.push(chunk));
    /** @param {boolean} ok @param {string} exit */
    const finish = (ok, exit) =>
      resolve({
        ok,
        exit,
        output: Buffer.concat(chunks).toString("utf8").trimEnd(),
      });
    child.on("error", (error) => finish(false, error.message));
    child.on("close", (code, signal) =>
      finish(code === 0, signal === null ? `exit code ${String(code)}` : `signal ${signal}`),
    );
  });
}
