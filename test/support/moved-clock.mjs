// Preloaded into each process of a mesh so that tests can shift a running node's clock. Date.now() is offset by
// the milliseconds in the node's file in CLOCK_FOLDER.
import { readFileSync } from "node:fs";
import path from "node:path";
import process from "node:process";
import { setInterval } from "node:timers";

const POLL_MS = 50;

const folder = process.env["CLOCK_FOLDER"];
const id = process.argv[process.argv.indexOf("--id") + 1];
if (folder !== undefined && process.argv.includes("--id") && id !== undefined) {
  const now = Date.now;
  let aheadMs = 0;
  Date.now = () => now() + aheadMs;
  setInterval(() => {
    try {
      aheadMs = Number(readFileSync(path.join(folder, id), "utf8"));
    } catch {
      aheadMs = 0;
    }
  }, POLL_MS).unref();
}
