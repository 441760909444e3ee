// Who runs what, while a scenario is played: a line for each node, and the last thing that happened in the mesh.
import { paint, visibleLength } from "../terminal/output.js";
import { standingLine } from "../terminal/progress.js";
import { standingOf } from "../watch/mesh-lines.js";
import type { MeshFrame, MeshNode } from "../watch/mesh-sight.js";
import type { OverviewFeed } from "../watch/overview-feed.js";

/** Tasks that are drawn one by one. */
const MAX_DRAWN = 24;
const STANDING_WIDTH = 14;

/** Lines for a terminal; none before the gateway has told anything, and only its absence while it is away. */
export function livePicture(
  { frame, happenings, outage }: OverviewFeed,
  out: NodeJS.WriteStream,
): string[] {
  if (frame === undefined) return [];
  if (outage !== undefined) return [paint("red", outage.reason, out)];
  const last = happenings.at(-1)?.text;
  return [
    ...frame.nodes.map((node) => nodeLine(node, frame, out)),
    ...countLines(frame.counts, out),
    ...(last === undefined ? [] : [paint("dim", last, out)]),
  ];
}

function countLines(counts: MeshFrame["counts"], out: NodeJS.WriteStream): string[] {
  if (counts === null) return [];
  const done = counts.completed + counts.dead + counts.cancelled;
  const total = done + counts.scheduled + counts.pending + counts.running;
  return total === 0 ? [] : [standingLine({ text: "tasks finished", done, total }, out)];
}

function nodeLine(node: MeshNode, { links }: MeshFrame, out: NodeJS.WriteStream): string {
  const { id, running, concurrency, silentForMs } = node;
  const standing = standingOf(node, out);
  const blank = " ".repeat(Math.max(0, STANDING_WIDTH - visibleLength(standing)));
  const drawn = Math.min(running, MAX_DRAWN);
  const free = Math.min(concurrency, MAX_DRAWN) - drawn;
  const tasks =
    silentForMs === null
      ? `${paint("cyan", "■".repeat(drawn), out)}${paint("dim", "·".repeat(Math.max(0, free)), out)} runs ${running}`
      : "";
  const cutFrom = links.filter(({ from, impaired }) => from === id && impaired?.cut === true);
  const cut =
    cutFrom.length === 0
      ? ""
      : paint("red", `  cut off from ${cutFrom.map(({ to }) => to).join(", ")}`, out);
  return `${id}  ${standing}${blank}${tasks}${cut}`;
}
