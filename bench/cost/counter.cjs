// Preloaded into every thread of a measured process. It counts file syncs, and writes to HTTP/2 streams, of which
// gRPC makes one per message. On SIGURG, it writes the totals to the file named BENCH_COUNTS followed by the pid.
const fs = require("node:fs");
const { syncBuiltinESMExports } = require("node:module");
const { Duplex } = require("node:stream");
const { getEnvironmentData, isMainThread, setEnvironmentData } = require("node:worker_threads");

/** The messages that this process sends as a client of these RPCs are also counted separately. */
const RPCS = {
  "work and presence messages": /\/(Work|Hold)$/,
  "queue reads": /\/(GetQueue|StreamQueueReads)$/,
};
const NAMES = ["syncs", "messages", ...Object.keys(RPCS)];
const [SYNCS, MESSAGES] = [0, 1];

if (isMainThread)
  setEnvironmentData(__filename, new Int32Array(new SharedArrayBuffer(4 * NAMES.length)));
const counts = /** @type {Int32Array} */ (getEnvironmentData(__filename));

/** @param {any} owner @param {string} method @param {number} slot @param {(receiver: any) => boolean} isCounted */
function countCalls(owner, method, slot, isCounted = () => true) {
  const original = owner[method];
  owner[method] = function (/** @type {unknown[]} */ ...args) {
    if (isCounted(this)) Atomics.add(counts, slot, 1);
    return original.apply(this, args);
  };
}

// Node.js exports neither Http2Stream nor FileHandle.
countCalls(Duplex.prototype, "write", MESSAGES, (stream) => "rstCode" in stream);
for (const [name, pattern] of Object.entries(RPCS))
  countCalls(Duplex.prototype, "write", NAMES.indexOf(name), (stream) =>
    pattern.test(stream.sentHeaders?.[":path"] ?? ""),
  );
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
      JSON.stringify(Object.fromEntries(NAMES.map((name, slot) => [name, counts[slot]]))),
    );
    fs.renameSync(`${file}.draft`, file);
  });
}
