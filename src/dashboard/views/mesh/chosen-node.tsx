// A node: its standing in the mesh, and what can be done to it.
import { Age, formatSpan } from "../../pieces/age.js";
import { confirmed, doAndTell } from "../../pieces/confirm.js";
import { Copyable } from "../../pieces/copyable.js";
import { Fact, Facts } from "../../pieces/facts.js";
import { Figure } from "../../pieces/figure.js";
import { StateMark } from "../../pieces/state-mark.js";
import { call } from "../../state/calls.js";
import type { Frame, NodeFrame } from "../../state/frame.js";
import { hrefOf } from "../../state/route.js";

const FROZEN_MS = 10_000;
import { Troubles } from "../workers/troubles.js";

export interface ChosenNodeProps {
  readonly node: NodeFrame;
  readonly frame: Frame;
  readonly canAct: boolean;
}

export function ChosenNode({ node, frame, canAct }: ChosenNodeProps) {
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
            runs <Figure value={node.running} /> of <Figure value={node.concurrency} />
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

async function kill({ id, running }: NodeFrame): Promise<void> {
  const isSure = await confirmed({
    title: `Kill ${id}?`,
    consequence: `Its process receives SIGKILL, and its ${running} running tasks restart on other nodes. It stays down until you restart it here.`,
    action: `Kill ${id}`,
  });
  if (isSure) await act(id, { action: "kill" }, "is killed");
}
