// A host in a thread of its node: what the thread runs.
import type { HostSetting } from "../protocol/messages.js";
import { runHost } from "./run-host.js";
import { takeThreadChannel } from "./thread-channel.js";

const { setting, channel } = takeThreadChannel();
await runHost(setting as HostSetting, channel);
