// Preloaded into every thread of a measured process. It counts file syncs, and writes to HTTP/2 streams, of which
// gRPC makes one per message. On SIGURG, it writes the totals to the file named BENCH_COUNTS followed by the pid.
const fs = require("node:fs");
const { syncBuiltinESMExports } = require("node:module");
const { Duplex } = require("node:stream");
const { getEnvironmentData, isMainThread, setEnvironmentData } = require("node:worker_threads");

const [SYNCS, MESSAGES] = [0, 1];

if (isMainThread) setEnvironmentData(__filename, new Int32Array(new SharedArrayBuffer(8)));
const counts = /** @type {Int32Array} */ (getEnvironmentData(__filename));

/** @param {any} owner @param {string} method @param {number} slot @param {(receiver: object) => boolean} isCounted */
function countCalls(owner, method, slot, isCounted = () => true) {
  const original = owner[method];
  owner[method] = function (/** @type {unknown[]} */ ...args) {
    if (isCounted(this)) Atomics.add(counts, slot, 1);
    return original.apply(this, args);
  };
}

// Node.js exports neither Http2Stream nor FileHandle.
countCalls(Duplex.prototype, "write", MESSAGES, (stream) => "rstCode" in stream);
void fs.promises.open(__filename).then((handle) => {
  for (const method of ["sync", "datasync"])
    countCalls(Object.getPrototypeOf(handle), method, SYNCS);
  return handle.close();
});
for (const method of ["fsync", "fsyncSync", "fdatasync", "fdatasyncSync"])
  countCalls(fs, method, SYNCS);
syncBuiltinESMExports();

if (isMainThread) {
  process.on("SIGURG", () => {
    const file = `${process.env["BENCH_COUNTS"]}${process.pid}`;
    fs.writeFileSync(
      `${file}.draft`,
      JSON.stringify({ syncs: counts[SYNCS], messages: counts[MESSAGES] }),
    );
    fs.renameSync(`${file}.draft`, file);
  });
}
