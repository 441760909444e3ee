// Preloaded into the processes that tests start. Most live for seconds, which does not repay the early compilation that
// src/launcher/children/v8-tuning.ts selects. They compile late instead.
const { syncBuiltinESMExports } = require("node:module");
const v8 = require("node:v8");
const { isMainThread } = require("node:worker_threads");

const FLAG = "--interrupt-budget=";

if (isMainThread && process.versions.v8.startsWith("11.")) {
  const { setFlagsFromString } = v8;
  // A changed flag disables the code cache of Node.js's own modules, so it is set no earlier than the product sets it.
  v8.setFlagsFromString = (flag) =>
    setFlagsFromString(flag.startsWith(FLAG) ? `${FLAG}1000000` : flag);
  syncBuiltinESMExports();

  // The first `fetch` makes V8 optimize its HTTP parser, which is WebAssembly. That takes a third of a command's CPU time.
  const { compile } = WebAssembly;
  WebAssembly.compile = (...args) => {
    // A new module reads the budget. Restoring the default restores the code cache.
    setFlagsFromString("--wasm-tiering-budget=2000000000");
    return compile(...args).finally(() => setFlagsFromString("--wasm-tiering-budget=1800000"));
  };
}
