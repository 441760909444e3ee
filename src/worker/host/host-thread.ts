// Entry point of a handler host that runs in a worker thread of its node.
import type { HostSettings } from "../protocol/messages.js";
import { runHost } from "./run-host.js";
import { takeThreadChannel } from "./host-setup.js";

const { settings, channel } = takeThreadChannel();
await runHost(settings as HostSettings, channel);
