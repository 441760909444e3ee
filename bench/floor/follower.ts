// A follower of the floor. It stores entries, and applies them once the leader reports that a majority has
// them. Arguments: FOLDER PORT NUMBER.
import path from "node:path";
import { decodeEntry } from "./entry.js";
import { connect, listen, encodeUint32s, send } from "./link.js";
import { SyncedLog, Worker } from "./member.js";

const [folder = "", port, number = ""] = process.argv.slice(2);
const leader = connect(Number(port));
const log = new SyncedLog(path.join(folder, number));
const worker = new Worker(Number(number), (results) => send(leader, "ended", results));
const entries = new Map<number, Buffer>();
let applied = 0;

listen(leader, {
  hello: () => process.send?.("ready"),
  entry(body) {
    const [committed, index] = [body.readUInt32LE(0), body.readUInt32LE(4)];
    if (index > 0) {
      const bytes = body.subarray(8);
      entries.set(index, bytes);
      log.append(bytes, () => send(leader, "stored", encodeUint32s(index)));
    }
    for (let next = entries.get(applied + 1); next !== undefined && applied < committed;) {
      applied += 1;
      entries.delete(applied);
      worker.apply(applied, decodeEntry(next));
      next = entries.get(applied + 1);
    }
  },
});
send(leader, "hello", encodeUint32s(Number(number)));
process.on("disconnect", () => process.exit());
