// `taskmesh status --watch`: shows the live state of the mesh. A terminal gets a full-screen view. Other
// outputs get a block of text for each change, suitable for a log.
import { setTimeout as sleep } from "node:timers/promises";
import type { GatewayClient } from "../../tooling/gateway-client.js";
import { isScreen, outputWidth, printLines } from "../terminal/output.js";
import { FullScreen } from "../terminal/full-screen.js";
import { nodeTable } from "./mesh-lines.js";
import type { MeshFrame } from "./overview-schema.js";
import { type Outage, OverviewFeed } from "./overview-feed.js";
import { eventLines, headerLines, outageLines, renderView } from "./render.js";
import { QueueFeed } from "./queue-feed.js";

/** Minimum interval between redraws on updates. */
const MIN_REDRAW_INTERVAL_MS = 100;
const CLOCK_TICK_MS = 1_000;
const POLL_MS = 250;
/** Width of the plain-text output, enough for a whole block. */
const PLAIN_COLUMNS = 100;

/** Runs until the user quits. */
export function watchMesh(gateway: GatewayClient): Promise<void> {
  return isScreen(process.stdout) ? watchOnScreen(gateway) : watchAsText(gateway);
}

async function watchOnScreen(gateway: GatewayClient): Promise<void> {
  const abortController = new AbortController();
  let drawTimer: NodeJS.Timeout | undefined;
  const draw = (): void => {
    drawTimer = undefined;
    const { frame, events, outage } = overview;
    const view = {
      frame,
      events,
      outage,
      queues: queues.queues,
      throughput: queues.throughput,
    };
    screen.draw(renderView(view, screen.size, Date.now()));
  };
  const drawSoon = (): void => void (drawTimer ??= setTimeout(draw, MIN_REDRAW_INTERVAL_MS));
  const overview = new OverviewFeed(gateway, drawSoon);
  const queues = new QueueFeed(gateway, drawSoon);
  const screen = new FullScreen({ onResize: draw, onQuit: () => abortController.abort() });
  screen.open();
  using _clockTimer = setInterval(draw, CLOCK_TICK_MS);
  try {
    await Promise.race([
      Promise.all([overview.follow(abortController.signal), queues.follow(abortController.signal)]),
      new Promise((resolve) => abortController.signal.addEventListener("abort", resolve)),
    ]);
  } finally {
    clearTimeout(drawTimer);
    screen.close();
  }
  // A call in flight would keep the process alive.
  process.exit();
}

async function watchAsText(gateway: GatewayClient): Promise<never> {
  const overview = new OverviewFeed(gateway);
  void overview.follow(new AbortController().signal);
  let shownState = "";
  let lastEventId: string | undefined;
  for (;;) {
    const { frame, events, outage } = overview;
    const columns = Math.min(outputWidth(), PLAIN_COLUMNS);
    const lastShown = events.findIndex(({ id }) => id === lastEventId);
    // Skip events from before the watch started.
    const newEvents = lastEventId === undefined ? [] : events.slice(lastShown + 1);
    if (frame !== undefined) lastEventId = events.at(-1)?.id ?? "";
    printLines(newEvents.flatMap((one) => eventLines(one, columns)));
    const state = stateKeyOf(frame, outage?.reason);
    if (state !== shownState) printLines(statusLines(frame, outage, columns));
    shownState = state;
    await sleep(POLL_MS);
  }
}

function statusLines(
  frame: MeshFrame | undefined,
  outage: Outage | undefined,
  columns: number,
): readonly string[] {
  if (outage !== undefined) return outageLines(outage, frame, columns, Date.now());
  if (frame === undefined) return [];
  return [...headerLines(frame, [], columns), ...nodeTable(frame, frame.nodes, columns), ""];
}

/** A summary that changes with roles and states, but not with counters. */
function stateKeyOf(frame: MeshFrame | undefined, outageReason: string | undefined): string {
  if (outageReason !== undefined || frame === undefined) return outageReason ?? "";
  const { term, leaderId, health, redis, nodes } = frame;
  const nodeStates = nodes.map(({ id, role, state }) => `${id} ${role} ${state}`);
  return [term, leaderId, health.status, redis.connected, ...nodeStates].join("\n");
}
