// Draws the nodes as a ring with their roles, links and traffic. Lines are SVG and text is HTML, so that text
// keeps its size on every screen. Nodes and links are anchors, so Enter opens them.
import type { Frame, FrameNode } from "../../../contract/resources/overview.js";
import type { Snapshot } from "../../state/history.js";
import { Figure, formatNumber } from "../../components/figure.js";
import { StateMark } from "../../components/state-mark.js";
import { hrefOf } from "../../state/route.js";
import { WorkerLoad } from "./attached-workers.js";
import {
  type Link,
  linksOf,
  type Position,
  positionsOf,
  shownNodes,
  faultTextOf,
  unfitPartsOf,
} from "./layout.js";

/** Healthy links show their round-trip time only up to this many nodes. */
const MAX_LABELLED = 6;

export interface RingProps {
  readonly snapshot: Snapshot;
  /** A node ID, or a link ID such as "n1~n2". */
  readonly selectedId: string | null;
}

export function Ring({ snapshot, selectedId }: RingProps) {
  const { frame } = snapshot;
  const nodes = shownNodes(frame);
  const positions = positionsOf(nodes);
  // Returns no segment if one of the nodes is not shown.
  const between = (a: string, b: string): Segment[] => {
    const [from, to] = [positions.get(a), positions.get(b)];
    return from === undefined || to === undefined ? [] : [{ from, to }];
  };
  const links = linksOf(frame).flatMap((link) =>
    between(link.a, link.b).map((ends) => ({ ...link, ...ends, middle: interpolate(ends, 0.5) })),
  );
  const hiddenCount = frame.nodes.length - nodes.length;
  return (
    <div class="ring" role="group" aria-label="Nodes and links">
      <svg aria-hidden="true">
        <defs>
          <marker
            id="arrow"
            viewBox="0 0 8 8"
            refX="7"
            refY="4"
            markerWidth="8"
            markerHeight="8"
            orient="auto"
          >
            <path d="M0 0 8 4 0 8z" />
          </marker>
        </defs>
        {links.map((link) => (
          // Each half of the line shows the state of the direction that starts at its node.
          <g key={linkIdOf(link)} class="link" data-chosen={linkIdOf(link) === selectedId}>
            <Line from={link.from} to={link.middle} class={linkClassOf(link.forward)} />
            <Line from={link.to} to={link.middle} class={linkClassOf(link.reverse)} />
          </g>
        ))}
        {arrowsOf(snapshot).flatMap(({ from, to, isRejected }) =>
          between(from, to).map((ends) => (
            <Line
              key={`${from} ${to}`}
              from={interpolate(ends, 0.2)}
              to={interpolate(ends, 0.8)}
              class={isRejected ? "arrow refused" : "arrow"}
            />
          )),
        )}
      </svg>
      <EntryDots snapshot={snapshot} positions={positions} />
      {links.map((link) => (
        <LinkLabel key={linkIdOf(link)} link={link} isDense={nodes.length > MAX_LABELLED} />
      ))}
      {nodes.map((node) => (
        <RingNode
          key={node.id}
          node={node}
          frame={frame}
          position={positions.get(node.id)}
          isSelected={node.id === selectedId}
        />
      ))}
      <p class="flow">
        <Figure value={frame.rates.entriesPerSecond} unit="entries/s" />
        {hiddenCount === 0 ? null : <a href={hrefOf("workers")}>and {hiddenCount} learners</a>}
      </p>
    </div>
  );
}

/** A link's ID in the URL. */
const linkIdOf = ({ a, b }: Link): string => `${a}~${b}`;

interface Segment {
  readonly from: Position;
  readonly to: Position;
}

function linkClassOf(direction: Link["forward"]): string {
  if (direction.impaired?.cut === true || direction.state === "down") return "cut";
  return direction.impaired === null ? direction.state : "slow";
}

function Line({ from, to, class: name }: Segment & { readonly class: string }) {
  return <line class={name} x1={`${from.x}%`} y1={`${from.y}%`} x2={`${to.x}%`} y2={`${to.y}%`} />;
}

function interpolate({ from, to }: Segment, share: number): Position {
  return { x: from.x + (to.x - from.x) * share, y: from.y + (to.y - from.y) * share };
}

interface LinkLabelProps {
  readonly link: Link & { readonly middle: Position };
  readonly isDense: boolean;
}

function LinkLabel({ link, isDense }: LinkLabelProps) {
  const { x, y } = link.middle;
  const label = labelOf(link);
  if (isDense && !label.hasFault) return null;
  return (
    <a
      class={label.hasFault ? "link-label tone-lost" : "link-label"}
      style={{ left: `${x}%`, top: `${y}%` }}
      href={hrefOf("mesh", linkIdOf(link))}
      aria-label={`Link ${link.a}–${link.b}: ${label.text}`}
    >
      {label.text}
    </a>
  );
}

function labelOf({ a, b, forward, reverse }: Link): {
  readonly text: string;
  readonly hasFault: boolean;
} {
  const [forwardFault, reverseFault] = [faultTextOf(forward), faultTextOf(reverse)];
  if (forwardFault === null && reverseFault === null) {
    const rttMs = forward.rttMs ?? reverse.rttMs;
    return { text: rttMs === null ? "idle" : `${formatNumber(rttMs)} ms`, hasFault: false };
  }
  if (forwardFault === reverseFault) return { text: `✕ ${forwardFault ?? ""}`, hasFault: true };
  const faultTexts = [
    forwardFault && `${a} → ${b} ${forwardFault}`,
    reverseFault && `${b} → ${a} ${reverseFault}`,
  ];
  return { text: faultTexts.filter(Boolean).join(", "), hasFault: true };
}

interface RingNodeProps {
  readonly node: FrameNode;
  readonly frame: Frame;
  readonly position: Position | undefined;
  readonly isSelected: boolean;
}

function RingNode({ node, frame, position, isSelected }: RingNodeProps) {
  if (position === undefined) return null;
  const { id, role, state, running, concurrency } = node;
  const workers = (frame.workers ?? []).filter(({ attachedBy }) => attachedBy === id);
  const isActive = state === "active";
  // The old leader reports a node as lost for the same reason that the node starts an election.
  const showsRole = isActive || (state === "lost" && role.endsWith("candidate"));
  const unfit = new Set(unfitPartsOf(frame, id).map(({ name }) => name));
  const hasOtherTerm = node.term !== 0 && node.term !== frame.term;
  return (
    <a
      class="node"
      href={hrefOf("mesh", id)}
      aria-current={isSelected ? "true" : undefined}
      data-below={position.y >= 50}
      style={{ left: `${position.x}%`, top: `${position.y}%` }}
    >
      <span class="disc" data-role={role} data-state={state}>
        {id}
      </span>
      <span class="words">
        {showsRole ? <StateMark state={role} /> : null}
        {isActive ? null : <StateMark state={state} />}
        {unfit.size === 0 ? null : (
          <StateMark state="failed">unfit: {[...unfit].join(", ")}</StateMark>
        )}
        <span class="load">
          {hasOtherTerm ? `term ${node.term} · ` : ""}
          {leasePrefixOf(node)}
          <Figure value={running} />/<Figure value={concurrency} /> slots used
        </span>
        {workers.length === 0 ? null : (
          <span class="load">
            + <WorkerLoad workers={workers} />
          </span>
        )}
      </span>
    </a>
  );
}

const leasePrefixOf = ({ leaseLeftMs }: FrameNode): string =>
  leaseLeftMs === null || leaseLeftMs <= 0 ? "no lease · " : "";

// Arrows for the messages of the selected event.

export interface Arrow {
  readonly from: string;
  readonly to: string;
  /** Set for a rejected vote. */
  readonly isRejected: boolean;
}

/** How long an event stays visible during playback. */
const ARROW_VISIBLE_MS = 400;

/**
 * The arrows of the event at the displayed time. The live view has none, because the links show the traffic.
 */
function arrowsOf({ frame, happenings, nowMs, isPast }: Snapshot): readonly Arrow[] {
  const event = happenings.at(-1);
  if (!isPast || event === undefined || event.atMs < nowMs - ARROW_VISIBLE_MS) return [];
  const { kind, nodeId, facts } = event;
  if (nodeId === null) return [];
  switch (kind) {
    case "pre-vote":
    case "campaign":
    case "leader":
      return frame.nodes
        .filter(({ id, role }) => role !== "learner" && id !== nodeId)
        .map(({ id }) => ({ from: nodeId, to: id, isRejected: false }));
    case "vote":
      return [
        { from: nodeId, to: String(facts["candidate"]), isRejected: facts["isGiven"] !== true },
      ];
    case "transfer":
      return [{ from: nodeId, to: String(facts["to"]), isRejected: false }];
    default:
      return [];
  }
}

// Animates entries from the leader: a dot for each one that reached a follower, or a continuous flow at high
// rates.

/** Above this many entries per second, individual dots are indistinguishable. */
const MAX_DOTS_PER_SECOND = 12;

export interface EntryDotsProps {
  readonly snapshot: Snapshot;
  readonly positions: ReadonlyMap<string, Position>;
}

function EntryDots({ snapshot, positions }: EntryDotsProps) {
  const { leaderId, nodes, rates } = snapshot.frame;
  const from = positions.get(leaderId ?? "");
  if (from === undefined || rates.entriesPerSecond === 0) return null;
  const isFlow = rates.entriesPerSecond > MAX_DOTS_PER_SECOND;
  return nodes.map(({ id, state, log }) => {
    const to = positions.get(id);
    if (to === undefined || id === leaderId || state !== "active") return null;
    // A new key restarts the dot's animation.
    return (
      <span
        key={isFlow ? id : `${id} ${log.last}`}
        class={isFlow ? "entry flowing" : "entry"}
        style={{ "--x": from.x, "--y": from.y, "--dx": to.x - from.x, "--dy": to.y - from.y }}
      />
    );
  });
}
