// Lays out the nodes in the ring and pairs up their links.
import type { MachinePart } from "../../../contract/fitness.js";
import type { Frame, FrameLink, FrameNode } from "../../../contract/resources/overview.js";

/** In percent of the ring's width and height. */
export interface Position {
  readonly x: number;
  readonly y: number;
}

/** More nodes would be unreadable. The rest are learners, which appear in the workers view. */
const MAX_SHOWN = 24;

/** The nodes in the ring. If there are too many, voters take precedence over learners. */
export function shownNodes({ nodes }: Frame): readonly FrameNode[] {
  if (nodes.length <= MAX_SHOWN) return nodes;
  const voters = nodes.filter(({ role }) => role !== "learner");
  const learners = nodes.filter(({ role }) => role === "learner");
  return [...voters, ...learners].slice(0, MAX_SHOWN);
}

/** Places nodes clockwise from the top in list order, so that none moves when the leader changes. */
export function positionsOf(nodes: readonly FrameNode[]): ReadonlyMap<string, Position> {
  // Two nodes are placed side by side.
  const startAngle = nodes.length === 2 ? Math.PI : -Math.PI / 2;
  const angles = nodes.map((_, at) => startAngle + (2 * Math.PI * at) / nodes.length);
  const heights = angles.map(Math.sin);
  const [top, bottom] = [Math.min(...heights), Math.max(...heights)];
  // Stretch to the full height, because a ring of three is wider than it is tall.
  const heightOf = (height: number): number =>
    bottom - top < 0.1 ? 50 : 24 + (52 * (height - top)) / (bottom - top);
  return new Map(
    nodes.map(({ id }, at) => {
      const horizontal = nodes.length === 1 ? 0 : Math.cos(angles[at] ?? 0);
      return [id, { x: 50 + 35 * horizontal, y: heightOf(heights[at] ?? 0) }];
    }),
  );
}

/** Both directions between two nodes. */
export interface Link {
  readonly a: string;
  readonly b: string;
  readonly forward: FrameLink;
  readonly reverse: FrameLink;
}

export function linksOf(frame: Frame): readonly Link[] {
  const directions = new Map(
    frame.links.map((direction) => [`${direction.from} ${direction.to}`, direction]),
  );
  const links: Link[] = [];
  for (const { from: a, to: b } of frame.links) {
    const isDuplicate = directions.has(`${b} ${a}`) && a > b;
    if (isDuplicate) continue;
    const unknown = { rttMs: null, state: "unknown", impaired: null } as const;
    const forward = directions.get(`${a} ${b}`) ?? { from: a, to: b, ...unknown };
    links.push({
      a,
      b,
      forward,
      reverse: directions.get(`${b} ${a}`) ?? { from: b, to: a, ...unknown },
    });
  }
  return links;
}

const PART_NAMES: Readonly<Partial<Record<MachinePart, string>>> = {
  "redis-access": "link to the Redis primary",
  redis: "local Redis",
  sentinel: "Sentinel",
};

/** What does not work on a node's machine. A lost node is shown by its state instead. */
export function unfitPartsOf(
  { findings = [] }: Frame,
  id: string,
): readonly { readonly name: string; readonly message: string }[] {
  return findings
    .filter(({ node, part }) => node === id && part !== "node")
    .map(({ part, peer, message }) => ({
      name: peer === null ? (PART_NAMES[part] ?? part) : `link to ${peer}`,
      message: message.replace(`node ${id}: `, ""),
    }));
}

/** Briefly describes the fault in one direction: "cut", "200 ms delay, loses 20%". */
export function faultTextOf({ state, impaired }: FrameLink): string | null {
  if (impaired !== null) return impairmentText(impaired);
  return state === "down" ? "down" : null;
}

function impairmentText({
  cut,
  delayMs,
  jitterMs,
  loss,
}: NonNullable<FrameLink["impaired"]>): string {
  if (cut) return "cut";
  const delayRange = jitterMs > 0 ? `${delayMs}–${delayMs + jitterMs}` : String(delayMs);
  const parts = [
    ...(delayMs + jitterMs > 0 ? [`${delayRange} ms delay`] : []),
    ...(loss > 0 ? [`loses ${Math.round(loss * 100)}%`] : []),
  ];
  return parts.length === 0 ? "impaired" : parts.join(", ");
}
