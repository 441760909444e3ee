// `taskmesh status --watch`: the mesh as it is now, until the user has seen enough. On a terminal one picture that
// changes in its place; elsewhere a block for each change, which a log can keep.
import { setTimeout as sleep } from "node:timers/promises";
import type { GatewayClient } from "../connect/gateway-client.js";
import { isScreen, outputWidth, print } from "../terminal/output.js";
import { FullScreen } from "../terminal/full-screen.js";
import { nodeTable } from "./mesh-lines.js";
import type { MeshFrame, MeshHappening } from "./mesh-sight.js";
import { type Outage, OverviewFeed } from "./overview-feed.js";
import { happeningLines, headLines, outageLines, picture } from "./picture.js";
import { QueueFeed } from "./queue-feed.js";

/** News is drawn at once, but not more often than this. */
const DRAWN_APART_MS = 100;
const CLOCK_MS = 1_000;
const LOOK_MS = 250;
/** Of a log that is kept: no narrower than what a block has to say. */
const PLAIN_COLUMNS = 100;

/** Resolves when the user has had enough. */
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
  // A call that is under way would keep the process.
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
    // What was before one began to watch is no news.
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

/** Differs where there is something to tell: who is what, and not figures alone. */
function stateOf(frame: MeshFrame | undefined, trouble: string | undefined): string {
  if (trouble !== undefined || frame === undefined) return trouble ?? "";
  const { term, leaderId, health, redis, nodes } = frame;
  const standings = nodes.map(({ id, role, state }) => `${id} ${role} ${state}`);
  return [term, leaderId, health.status, redis.connected, ...standings].join("\n");
}
