// Renders each node's role, running tasks and log position as terminal lines.
import { paint, paintStatus } from "../terminal/output.js";
import { type Column, table, appendGraphics } from "../terminal/table.js";
import type { MeshFrame, MeshNode } from "./overview-schema.js";
import { entriesShown } from "../../contract/presentation.js";

const MAX_CELLS = 64;
const MIN_CELLS = 16;
const GAP = "  ";

const COLUMNS: readonly (string | Column)[] = [
  "NODE",
  "ROLE",
  "TERM",
  "LEASE",
  "TASKS",
  "APPLIED",
  { title: "COMMITTED", isOptional: true },
  { title: "ON DISK", isOptional: true },
  { title: "RECEIVED", isOptional: true },
];

/** Ordered from the most advanced stage of an entry to the least. */
const STAGES = [
  ["applied", "█"],
  ["commit", "▓"],
  ["durable", "▒"],
  ["last", "░"],
] as const;
const MISSING = "·";
export const LEGEND = "█ applied  ▓ committed  ▒ on disk  ░ received  · missing";

type Log = Readonly<Partial<MeshNode["log"]>>;

/** A table of the nodes and Redis, with a bar for the tail of each log. */
export function meshLines(frame: MeshFrame, maxNodes: number, columns: number): string[] {
  const nodes = shownNodes(frame, maxNodes);
  const lines = nodeTable(frame, nodes, columns - MIN_CELLS - GAP.length);
  const newest = Math.max(0, ...frame.nodes.map(({ log }) => log.last));
  const entries = entriesShown(frame, newest);
  const logs: readonly Log[] = [
    ...nodes.map(({ log }) => log),
    { applied: frame.redis.appliedIndex ?? 0 },
  ];
  const hidden = frame.nodes.length - nodes.length;
  return [
    ...appendGraphics(lines, { columns, max: MAX_CELLS }, (cells) => [
      paint("dim", `NEWEST ${entries.toLocaleString("en")} ENTRIES`.slice(0, cells)),
      ...logs.map((log) => logBar(log, newest, entries, cells)),
    ]),
    ...(hidden > 0 ? [paint("dim", `and ${hidden} more nodes`)] : []),
  ];
}

/** A table of the nodes' roles and log positions, with a row for Redis. */
export function nodeTable(
  { redis }: MeshFrame,
  nodes: readonly MeshNode[],
  columns: number,
): string[] {
  const redisState = redis.connected ? "reached" : paint("red", "away");
  const rows = [
    ...nodes.map(nodeRow),
    ["Redis", redisState, "", "", "", formatIndex(redis.appliedIndex ?? 0)],
  ];
  return table(COLUMNS, rows, columns);
}

/** If not all nodes fit, prefers the leader and unhealthy nodes. */
function shownNodes({ nodes }: MeshFrame, count: number): readonly MeshNode[] {
  if (nodes.length <= count) return nodes;
  const weightOf = ({ role, state }: MeshNode): number =>
    role === "leader" ? 3 : state !== "active" ? 2 : role === "learner" ? 0 : 1;
  const chosen = new Set([...nodes].sort((a, b) => weightOf(b) - weightOf(a)).slice(0, count));
  return nodes.filter((node) => chosen.has(node));
}

function nodeRow(node: MeshNode): string[] {
  const { id, term, leaseLeftMs, running, concurrency, log } = node;
  const isResponding = node.silentForMs === null;
  const lease = leaseLeftMs === null || leaseLeftMs <= 0 ? paint("red", "none") : "held";
  return [
    id,
    roleOrStateOf(node),
    String(term),
    isResponding ? lease : "",
    isResponding ? `${running}/${concurrency}` : "",
    ...[log.applied, log.commit, log.durable, log.last].map(formatIndex),
  ];
}

/** The node's role, or its state if it is not active. */
export function roleOrStateOf(
  { role, state, silentForMs }: MeshNode,
  out: NodeJS.WriteStream = process.stdout,
): string {
  if (state === "active") return paintStatus(role, out);
  const seconds = silentForMs === null ? "" : ` ${Math.round(silentForMs / 1_000)} s`;
  return paint(state.startsWith("drain") ? "yellow" : "red", `${state}${seconds}`, out);
}

function logBar(log: Log, newest: number, entries: number, cells: number): string {
  const oldest = Math.max(0, newest - entries);
  return Array.from({ length: cells }, (_, cell) => {
    // The last entry that the cell represents.
    const index = oldest + Math.ceil(((cell + 1) * Math.min(entries, newest)) / cells);
    const stage = STAGES.find(([name]) => (log[name] ?? 0) >= index);
    return stage?.[1] ?? MISSING;
  }).join("");
}

const formatIndex = (index: number): string => index.toLocaleString("en");
