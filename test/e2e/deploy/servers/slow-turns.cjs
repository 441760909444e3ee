// Preloaded into a machine's processes. While SLOW_TURNS_FILE exists, each turn of the node's event loop takes as long
// as under heavy load, but uses no CPU time. A node accepts one connection per turn.
const { existsSync } = require("node:fs");
const { isMainThread } = require("node:worker_threads");

const TURNS_MS = [150, 150, 300, 150, 750];
const cell = new Int32Array(new SharedArrayBuffer(4));

function turn(count) {
  if (existsSync(process.env.SLOW_TURNS_FILE)) {
    Atomics.wait(cell, 0, 0, TURNS_MS[count % TURNS_MS.length]);
    setImmediate(turn, count + 1);
  } else setTimeout(turn, 500, 0).unref();
}

if (isMainThread && process.argv[2] === "node") turn(0);
