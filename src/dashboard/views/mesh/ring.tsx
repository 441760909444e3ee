// Draws the nodes as a ring with their roles, links and traffic. Lines are SVG and text is HTML, so that text
// keeps its size on every screen. Nodes and links are anchors, so Enter opens them.
import type { Frame, FrameNode, Happening } from "../../../contract/resources/overview.js";
import type { Moment } from "../../state/history.js";
import { Figure, formatNumber } from "../../pieces/figure.js";
import { StateMark } from "../../pieces/state-mark.js";
import { hrefOf } from "../../state/route.js";
import { WorkerLoad } from "./attached-workers.js";
import { type Link, linksOf, type Place, placesOf, shownNodes, troubleOf } from "./places.js";

/** Healthy links show their round-trip time only up to this many nodes. */
const MAX_LABELLED = 6;

export interface RingProps {
  readonly moment: Moment;
  /** A node ID, or a link ID such as "n1~n2". */
  readonly chosen: string | null;
}

export function Ring({ moment, chosen }: RingProps) {
  const { frame } = moment;
  const nodes = shownNodes(frame);
  const places = placesOf(nodes);
  const links = linksOf(frame).filter(({ a, b }) => places.has(a) && places.has(b));
  const missing = frame.nodes.length - nodes.length;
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
          <LinkLines
            key={nameOf(link)}
            link={link}
            places={places}
            isChosen={nameOf(link) === chosen}
          />
        ))}
        {arrowsOf(moment).map(({ from, to, isRejected }) => (
          <ArrowLine
            key={`${from} ${to}`}
            from={places.get(from)}
            to={places.get(to)}
            isRejected={isRejected}
          />
        ))}
      </svg>
      <Travelling moment={moment} places={places} />
      {links.map((link) => (
        <LinkLabel
          key={nameOf(link)}
          link={link}
          places={places}
          isDense={nodes.length > MAX_LABELLED}
        />
      ))}
      {nodes.map((node) => (
        <RingNode
          key={node.id}
          node={node}
          frame={frame}
          place={places.get(node.id)}
          isChosen={node.id === chosen}
        />
      ))}
      <p class="flow">
        <Figure value={frame.rates.entriesPerSecond} unit="entries/s" />
        {missing === 0 ? null : <a href={hrefOf("workers")}>and {missing} learners</a>}
      </p>
    </div>
  );
}

/** A link's ID in the URL. */
const nameOf = ({ a, b }: Link): string => `${a}~${b}`;

interface LinkLinesProps {
  readonly link: Link;
  readonly places: ReadonlyMap<string, Place>;
  readonly isChosen: boolean;
}

// Each half of the line shows the direction sent by the node at its end.
function LinkLines({ link, places, isChosen }: LinkLinesProps) {
  const [from, to] = [places.get(link.a), places.get(link.b)];
  if (from === undefined || to === undefined) return null;
  const middle = between(from, to, 0.5);
  return (
    <g class="link" data-chosen={isChosen}>
      <Line from={from} to={middle} class={stateOf(link.there)} />
      <Line from={to} to={middle} class={stateOf(link.back)} />
    </g>
  );
}

function stateOf(way: Link["there"]): string {
  if (way.impaired?.cut === true || way.state === "down") return "cut";
  return way.impaired === null ? way.state : "slow";
}

function ArrowLine(props: {
  readonly from: Place | undefined;
  readonly to: Place | undefined;
  readonly isRejected: boolean;
}) {
  const { from, to, isRejected } = props;
  if (from === undefined || to === undefined) return null;
  return (
    <Line
      from={between(from, to, 0.2)}
      to={between(from, to, 0.8)}
      class={isRejected ? "arrow refused" : "arrow"}
    />
  );
}

function Line(props: { readonly from: Place; readonly to: Place; readonly class: string }) {
  const { from, to } = props;
  return (
    <line class={props.class} x1={`${from.x}%`} y1={`${from.y}%`} x2={`${to.x}%`} y2={`${to.y}%`} />
  );
}

function between(from: Place, to: Place, share: number): Place {
  return { x: from.x + (to.x - from.x) * share, y: from.y + (to.y - from.y) * share };
}

interface LinkLabelProps {
  readonly link: Link;
  readonly places: ReadonlyMap<string, Place>;
  readonly isDense: boolean;
}

function LinkLabel({ link, places, isDense }: LinkLabelProps) {
  const [from, to] = [places.get(link.a), places.get(link.b)];
  if (from === undefined || to === undefined) return null;
  const { x, y } = between(from, to, 0.5);
  const words = wordsOf(link);
  if (isDense && !words.isTrouble) return null;
  return (
    <a
      class={words.isTrouble ? "link-label tone-lost" : "link-label"}
      style={{ left: `${x}%`, top: `${y}%` }}
      href={hrefOf("mesh", nameOf(link))}
      aria-label={`Link ${link.a}–${link.b}: ${words.text}`}
    >
      {words.text}
    </a>
  );
}

function wordsOf({ a, b, there, back }: Link): {
  readonly text: string;
  readonly isTrouble: boolean;
} {
  const [out, home] = [troubleOf(there), troubleOf(back)];
  if (out === null && home === null) {
    const rttMs = there.rttMs ?? back.rttMs;
    return { text: rttMs === null ? "idle" : `${formatNumber(rttMs)} ms`, isTrouble: false };
  }
  if (out === home) return { text: `✕ ${out ?? ""}`, isTrouble: true };
  const ways = [out && `${a} → ${b} ${out}`, home && `${b} → ${a} ${home}`];
  return { text: ways.filter(Boolean).join(", "), isTrouble: true };
}

interface RingNodeProps {
  readonly node: FrameNode;
  readonly frame: Frame;
  readonly place: Place | undefined;
  readonly isChosen: boolean;
}

function RingNode({ node, frame, place, isChosen }: RingNodeProps) {
  if (place === undefined) return null;
  const { id, role, state, running, concurrency } = node;
  const workers = (frame.workers ?? []).filter(({ attachedBy }) => attachedBy === id);
  const isWell = state === "active";
  const isBehind = node.term !== 0 && node.term !== frame.term;
  return (
    <a
      class="node"
      href={hrefOf("mesh", id)}
      aria-current={isChosen ? "true" : undefined}
      data-below={place.y >= 50}
      style={{ left: `${place.x}%`, top: `${place.y}%` }}
    >
      <span class="disc" data-role={role} data-state={state}>
        {id}
      </span>
      <span class="words">
        {isWell ? <StateMark state={role} /> : <StateMark state={state} />}
        <span class="load">
          {isBehind ? `term ${node.term} · ` : ""}
          {leaseOf(node)}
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

const leaseOf = ({ leaseLeftMs }: FrameNode): string =>
  leaseLeftMs === null || leaseLeftMs <= 0 ? "no lease · " : "";

// Arrows for the messages of the selected event.

export interface Arrow {
  readonly from: string;
  readonly to: string;
  /** Set for a rejected vote. */
  readonly isRejected: boolean;
}

/** How long an event stays visible during playback. */
const DRAWN_MS = 400;

/**
 * The arrows of the event at the displayed time. The live view has none, because the links show the traffic.
 */
function arrowsOf({ frame, happenings, nowMs, isPast }: Moment): readonly Arrow[] {
  const happening = happenings.at(-1);
  if (!isPast || happening === undefined || happening.atMs < nowMs - DRAWN_MS) return [];
  return spoken(
    happening,
    frame.nodes.filter(({ role }) => role !== "learner").map(({ id }) => id),
  );
}

function spoken({ kind, nodeId, facts }: Happening, voters: readonly string[]): readonly Arrow[] {
  if (nodeId === null) return [];
  const toAll = (): readonly Arrow[] =>
    voters.filter((id) => id !== nodeId).map((to) => ({ from: nodeId, to, isRejected: false }));
  switch (kind) {
    case "pre-vote":
    case "campaign":
    case "leader":
      return toAll();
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
const MAX_TOLD_APART = 12;

export interface TravellingProps {
  readonly moment: Moment;
  readonly places: ReadonlyMap<string, Place>;
}

function Travelling({ moment, places }: TravellingProps) {
  const { leaderId, nodes, rates } = moment.frame;
  const from = places.get(leaderId ?? "");
  if (from === undefined || rates.entriesPerSecond === 0) return null;
  const isFlow = rates.entriesPerSecond > MAX_TOLD_APART;
  return nodes.map(({ id, state, log }) => {
    const to = places.get(id);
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
