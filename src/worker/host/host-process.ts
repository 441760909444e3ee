// Entry point of a handler host that runs in a child process.
import { Socket } from "node:net";
import { tieToParent } from "../../platform/lifeline/lifeline.js";
import { openMessagePipe } from "../protocol/message-pipe.js";
import {
  HOST_PIPE_FD,
  type HostChannel,
  type HostSettings,
  type ToHost,
} from "../protocol/messages.js";
import { runHost } from "./run-host.js";

/** The argv index of the user module's path. The remaining settings follow as JSON. */
const SETTINGS_ARGV_INDEX = 2;
/** Time for abort listeners. It must be below NODE_GRACE_MS, after which the tasks are reassigned. */
const ORPHAN_GRACE_MS = 150;

tieToParent(ORPHAN_GRACE_MS);

// Ctrl+C reaches every process of the terminal, but the node decides when its host exits.
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) process.on(signal, () => undefined);

const exit = process.exit.bind(process);
let onOrphaned = (): void => undefined;
const pipe = new Socket({ fd: HOST_PIPE_FD });
const send = openMessagePipe(
  pipe,
  (batch) => channel.onBatch?.(batch as readonly ToHost[]),
  () => exit(1),
);
// The pipe can only be read by the event loop.
const channel: HostChannel = { send, readNow: () => undefined };
pipe.on("close", () => {
  onOrphaned();
  exit(1);
});

const [userModule = "", settingsJson = "{}"] = process.argv.slice(SETTINGS_ARGV_INDEX);
const { tracing } = JSON.parse(settingsJson) as Pick<HostSettings, "tracing">;
const host = await runHost({ userModule, cell: undefined, tracing }, channel);
onOrphaned = () => host?.onParentExit();
