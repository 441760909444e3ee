// Details and actions for the selected node, link or external worker.
import { useSignal } from "@preact/signals";
import type { Frame, FrameLink, FrameNode } from "../../../contract/resources/overview.js";
import type { Moment } from "../../state/history.js";
import { Age, formatSpan } from "../../pieces/age.js";
import { doAndTell, confirmed } from "../../pieces/confirm.js";
import { Copyable } from "../../pieces/copyable.js";
import { Fact, Facts } from "../../pieces/facts.js";
import { Figure } from "../../pieces/figure.js";
import { useInSight } from "../../pieces/in-sight.js";
import { StateMark } from "../../pieces/state-mark.js";
import { call } from "../../state/calls.js";
import { currentRoute, hrefOf } from "../../state/route.js";
import { canDo } from "../../state/session.js";
import { ExternalWorkerFacts } from "../workers/external.js";
import { Troubles } from "../workers/troubles.js";
import { LEARN } from "./concept.js";
import { linksOf, type Link, troubleOf } from "./places.js";

export function Chosen({ moment, id }: { readonly moment: Moment; readonly id: string }) {
  const { frame } = moment;
  const { params } = currentRoute();
  const section = useInSight(id);
  const node = frame.nodes.find((one) => one.id === id);
  const link = linksOf(frame).find(({ a, b }) => `${a}~${b}` === id);
  const worker = frame.workers?.find((one) => one.id === id);
  const canAct = canDo(moment, "admin");
  return (
    <section ref={section} class="chosen" aria-labelledby="chosen">
      <header>
        <h2 id="chosen">{link === undefined ? id : `${link.a} – ${link.b}`}</h2>
        <a class="close" href={hrefOf("mesh", null, { [LEARN]: params[LEARN] ?? null })}>
          Close
        </a>
      </header>
      {node === undefined ? null : <ChosenNode node={node} frame={frame} canAct={canAct} />}
      {link === undefined ? null : (
        <ChosenLink link={link} canAct={canAct && frame.chaos.enabled} />
      )}
      {worker === undefined ? null : (
        <>
          <ExternalWorkerFacts worker={worker} />
          <Troubles only={id} />
        </>
      )}
      {node === undefined && link === undefined && worker === undefined ? (
        <p>It is not part of the mesh at this time.</p>
      ) : null}
    </section>
  );
}

// Shows a link's state in each direction, with fault injection controls.

const FAULTS = [
  { name: "Cut", rule: { cut: true } },
  { name: "Delay by 200 ms", rule: { delayMs: 200, jitterMs: 50 } },
  { name: "Drop 20%", rule: { loss: 0.2 } },
] as const;

function ChosenLink({ link, canAct }: { readonly link: Link; readonly canAct: boolean }) {
  const { a, b, there, back } = link;
  return (
    <>
      <Facts>
        {[there, back].map((way) => (
          <Fact key={way.from} name={`${way.from} → ${way.to}`}>
            <Way way={way} />
          </Fact>
        ))}
      </Facts>
      {canAct ? <Faults a={a} b={b} /> : null}
    </>
  );
}

function Way({ way }: { readonly way: FrameLink }) {
  const trouble = troubleOf(way);
  if (trouble !== null) return <StateMark state="lost">{trouble}</StateMark>;
  return way.rttMs === null ? <>{way.state}</> : <Figure value={way.rttMs} unit="ms" />;
}

function Faults({ a, b }: { readonly a: string; readonly b: string }) {
  const ways = [
    { name: "both ways", pair: { from: a, to: b, both: true } },
    { name: `${a} → ${b}`, pair: { from: a, to: b, both: false } },
    { name: `${b} → ${a}`, pair: { from: b, to: a, both: false } },
  ] as const;
  const way = useSignal(0);
  const { name, pair } = ways[way.value] ?? ways[0];
  const heal = (): Promise<unknown> =>
    call(
      "DELETE",
      `chaos/links?${new URLSearchParams({ ...pair, both: String(pair.both) }).toString()}`,
    );
  return (
    <fieldset>
      <legend>Inject a fault</legend>
      <div class="choices">
        {ways.map((one, at) => (
          <label key={one.name}>
            <input
              type="radio"
              name="way"
              checked={at === way.value}
              onChange={() => (way.value = at)}
            />
            {one.name}
          </label>
        ))}
      </div>
      <div class="does">
        {FAULTS.map((fault) => (
          <button
            key={fault.name}
            type="button"
            onClick={() =>
              void doAndTell(
                call("PUT", "chaos/links", { ...pair, ...fault.rule }),
                () => `${fault.name}: ${a} – ${b}, ${name}.`,
              )
            }
          >
            {fault.name}
          </button>
        ))}
        <button
          type="button"
          onClick={() => void doAndTell(heal(), () => `${a} – ${b} is healed.`)}
        >
          Heal
        </button>
      </div>
    </fieldset>
  );
}

// Shows a node's role and state, with its actions.

const FROZEN_MS = 10_000;

export interface ChosenNodeProps {
  readonly node: FrameNode;
  readonly frame: Frame;
  readonly canAct: boolean;
}

function ChosenNode({ node, frame, canAct }: ChosenNodeProps) {
  const { id, role, state, term, votedFor, leaseLeftMs, heardLeaderMsAgo, silentForMs } = node;
  return (
    <>
      <Facts>
        <Fact name="Role">
          <StateMark state={role} /> in term <Figure value={term} />
        </Fact>
        <Fact name="State">
          <StateMark state={state} />
          {silentForMs === null ? null : (
            <>
              , silent for <Age atMs={frame.atMs - silentForMs} nowMs={frame.atMs} />
            </>
          )}
        </Fact>
        <Fact name="Voted for">{votedFor ?? "nobody in this term"}</Fact>
        {heardLeaderMsAgo === null || role === "leader" ? null : (
          <Fact name="Leader contact">
            <Figure value={heardLeaderMsAgo} unit="ms" /> ago
          </Fact>
        )}
        <Fact name="Lease">
          {leaseLeftMs === null || leaseLeftMs <= 0 ? (
            "none: it runs no tasks"
          ) : (
            <>{formatSpan(leaseLeftMs)} left</>
          )}
        </Fact>
        <Fact name="Address">
          <Copyable text={node.address} />
        </Fact>
        <Fact name="Tasks">
          <a href={hrefOf("workers", id)}>
            <Figure value={node.running} /> of <Figure value={node.concurrency} /> slots used
          </a>
        </Fact>
      </Facts>
      <Troubles only={id} />
      {canAct ? <Actions node={node} frame={frame} /> : null}
    </>
  );
}

function Actions({ node, frame }: Pick<ChosenNodeProps, "node" | "frame">) {
  const { id, role, state } = node;
  const isUp = state === "active" || state === "lost" || state === "silent";
  return (
    <div class="does">
      {role === "follower" && state === "active" ? (
        <button type="button" onClick={() => void handOver(id)}>
          Make leader
        </button>
      ) : null}
      {frame.chaos.enabled && frame.chaos.processes ? (
        <>
          {state === "frozen" ? (
            <button type="button" onClick={() => void act(id, { action: "resume" }, "has resumed")}>
              Resume
            </button>
          ) : null}
          {isUp ? (
            <>
              <button
                type="button"
                onClick={() =>
                  void act(
                    id,
                    { action: "freeze", forMs: FROZEN_MS },
                    "is frozen for 10 s and keeps its tasks while its lease lasts",
                  )
                }
              >
                Freeze for 10 s
              </button>
              <button type="button" class="danger" onClick={() => void kill(node)}>
                Kill
              </button>
            </>
          ) : null}
          {state === "stopped" ? (
            <button
              type="button"
              onClick={() => void act(id, { action: "restart" }, "is restarting")}
            >
              Restart
            </button>
          ) : null}
        </>
      ) : null}
    </div>
  );
}

const handOver = (id: string): Promise<void> =>
  doAndTell(
    call("POST", "cluster/transfer", { to: id }),
    () => `Transferring leadership to ${id}.`,
  );

const act = (id: string, body: object, does: string): Promise<void> =>
  doAndTell(call("POST", `chaos/nodes/${id}`, body), () => `${id} ${does}.`);

async function kill({ id, running }: FrameNode): Promise<void> {
  const isSure = await confirmed({
    title: `Kill ${id}?`,
    consequence: `Its process receives SIGKILL, and its ${running} running tasks restart on other nodes. It stays down until you restart it here.`,
    action: `Kill ${id}`,
  });
  if (isSure) await act(id, { action: "kill" }, "is killed");
}
