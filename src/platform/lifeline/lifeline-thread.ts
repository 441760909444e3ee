// The watcher thread of lifeline.ts. Kills its process a grace period after the other end of the pipe closes,
// because the main thread may be too busy to exit.
import { Socket } from "node:net";
import { workerData } from "node:worker_threads";

const { fd, graceMs } = workerData as { readonly fd: number; readonly graceMs: number };

const pipe = new Socket({ fd, readable: true, writable: false });
pipe.on("error", () => undefined);
pipe.on("close", () => setTimeout(() => process.kill(process.pid, "SIGKILL"), graceMs));
pipe.resume();
