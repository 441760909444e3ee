// `taskmesh status --watch`: shows the live state of the mesh. A terminal gets a full-screen view. Other
// outputs get a block of text for each change, suitable for a log.
import { setTimeout as sleep } from "node:timers/promises";
import type { GatewayClient } from "../connect/gateway-client.js";
import { isScreen, outputWidth, print } from "../terminal/output.js";
import { FullScreen } from "../terminal/full-screen.js";
import { nodeTable } from "./mesh-lines.js";
import type { MeshFrame, MeshHappening } from "./mesh-sight.js";
import { type Outage, OverviewFeed } from "./overview-feed.js";
import { happeningLines, headLines, outageLines, picture } from "./picture.js";
import { QueueFeed } from "./queue-feed.js";

/** Minimum interval between redraws on updates. */
const DRAWN_APART_MS = 100;
const CLOCK_MS = 1_000;
const LOOK_MS = 250;
/** Width of the plain-text output, enough for a whole block. */
const PLAIN_COLUMNS = 100;

/** Runs until the user quits. */
export function watchMesh(gateway: GatewayClient): Promise<void> {
  return isScreen(process.stdout) ? watchOnScreen(gateway) : watchInLines(gateway);
}

async function watchOnScreen(gateway: GatewayClient): Promise<void> {
  const enough = new AbortController();
  let drawing: NodeJS.Timeout | undefined;
  const draw = (): void => {
    drawing = undefined;
    const { frame, happenings, outage } = overview;
    const sight = { frame, happenings, outage, queues: queues.queues, course: queues.course };
    screen.draw(picture(sight, screen.size, Date.now()));
  };
  const drawSoon = (): void => void (drawing ??= setTimeout(draw, DRAWN_APART_MS));
  const overview = new OverviewFeed(gateway, drawSoon);
  const queues = new QueueFeed(gateway, drawSoon);
  const screen = new FullScreen({ onResize: draw, onQuit: () => enough.abort() });
  screen.open();
  const clock = setInterval(draw, CLOCK_MS);
  try {
    await Promise.race([
      Promise.all([overview.follow(enough.signal), queues.follow(enough.signal)]),
      new Promise((resolve) => enough.signal.addEventListener("abort", resolve)),
    ]);
  } finally {
    clearInterval(clock);
    clearTimeout(drawing);
    screen.close();
  }
  // A call in flight would keep the process alive.
  process.exit();
}

async function watchInLines(gateway: GatewayClient): Promise<never> {
  const overview = new OverviewFeed(gateway);
  void overview.follow(new AbortController().signal);
  let shown = "";
  let last: string | undefined;
  for (;;) {
    const { frame, happenings, outage } = overview;
    const columns = Math.min(outputWidth(), PLAIN_COLUMNS);
    // Skip events from before the watch started.
    const news = last === undefined ? [] : happenings.slice(placeOf(last, happenings) + 1);
    if (frame !== undefined) last = happenings.at(-1)?.id ?? "";
    for (const line of news.flatMap((one) => happeningLines(one, columns))) print(line);
    const state = stateOf(frame, outage?.reason);
    if (state !== shown) for (const line of blockOf(frame, outage, columns)) print(line);
    shown = state;
    await sleep(LOOK_MS);
  }
}

function placeOf(id: string, happenings: readonly MeshHappening[]): number {
  return happenings.findIndex((one) => one.id === id);
}

function blockOf(
  frame: MeshFrame | undefined,
  outage: Outage | undefined,
  columns: number,
): readonly string[] {
  if (outage !== undefined) return outageLines(outage, frame, columns, Date.now());
  if (frame === undefined) return [];
  return [...headLines(frame, [], columns), ...nodeTable(frame, frame.nodes, columns), ""];
}

/** A summary that changes with roles and states, but not with counters. */
function stateOf(frame: MeshFrame | undefined, trouble: string | undefined): string {
  if (trouble !== undefined || frame === undefined) return trouble ?? "";
  const { term, leaderId, health, redis, nodes } = frame;
  const standings = nodes.map(({ id, role, state }) => `${id} ${role} ${state}`);
  return [term, leaderId, health.status, redis.connected, ...standings].join("\n");
}
