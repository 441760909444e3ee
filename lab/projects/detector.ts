// Checks the health checks project: four nodes watch each other, under crashes, freezes and broken links.
import { Prng } from "../../test/simulation/raft/prng.js";
import { PropertyViolation } from "../check/properties.js";
import { type Run, seeds } from "../check/run.js";
import type { Detector, DetectorHost } from "../interfaces/detector.js";
import { expectValue } from "../simulator/describe.js";
import { SimProcess } from "../simulator/process.js";
import { type Action, oneOf, type World, worldRun } from "../simulator/world.js";

interface DetectorCode {
  readonly Detector: new (host: DetectorHost) => Detector;
}

const NODES = ["n1", "n2", "n3", "n4"];
/** The time that a detector has to notice that a node has stopped or returned. */
const NOTICED_WITHIN_MS = 5_000;
const BRIEF_OUTAGE_MS = 1_500;
const MAX_MESSAGES_PER_SECOND = 200;
const POLL_INTERVAL_MS = 100;
const RUNS_PER_FAULT = 5;

const peersOf = (id: string): string[] => NODES.filter((other) => other !== id);

export function runs(code: DetectorCode): Run[] {
  return seeds(1, 30).map((seed) => {
    const prng = new Prng(seed);
    const plan = Array.from({ length: 4 }, (): Action<Scene> => {
      const [a = "", b = "", c = ""] = prng.shuffled(NODES);
      const pauseMs = NOTICED_WITHIN_MS + prng.between(200, 1_500);
      const durationMs = prng.between(500, 2 * NOTICED_WITHIN_MS);
      const faults: Action<Scene>[] = [
        (scene) => scene.nodes.get(a)?.crashFor(durationMs),
        ({ world }) => world.whileCut(a, peersOf(a), () => world.wait(BRIEF_OUTAGE_MS)),
        ({ world }) => world.whileCut(a, [b], () => world.wait(durationMs)),
        (scene) => scene.nodes.get(a)?.freezeFor(durationMs),
        (scene) => scene.world.whileCut(a, [b], () => scene.nodes.get(c)?.crashFor(durationMs)),
      ];
      // The harder faults join gradually, so the learner meets them in the order of the lesson.
      const fault = oneOf(prng, faults.slice(0, Math.ceil(seed / RUNS_PER_FAULT)));
      return (scene) => {
        scene.world.wait(pauseMs);
        fault(scene);
      };
    });
    return worldRun(seed, (world) => new Scene(world, code), plan);
  });
}

class Scene {
  readonly nodes = new Map<string, SimProcess<Detector>>();
  readonly #opinions = new Map(NODES.map((id) => [id, describeSuspects([])]));

  constructor(
    readonly world: World,
    code: DetectorCode,
  ) {
    for (const id of NODES) {
      const node = new SimProcess(id, world, {
        create: (host) => new code.Detector({ ...host, peers: peersOf(id) }),
        view: () => ({ state: this.#opinions.get(id) ?? "" }),
        maxMessagesPerSecond: MAX_MESSAGES_PER_SECOND,
      });
      this.nodes.set(id, node);
    }
    for (const node of this.nodes.values()) {
      node.start();
      world.every(POLL_INTERVAL_MS, () => this.#poll(node));
    }
  }

  finish(): void {
    this.world.wait(2 * NOTICED_WITHIN_MS);
  }

  #poll(observer: SimProcess<Detector>): void {
    if (!observer.isUp) return;
    const suspects = observer.call("suspects", (detector) => detector.suspects());
    const isValid = Array.isArray(suspects) && suspects.every((id) => NODES.includes(id));
    expectValue(isValid, "the result of suspects", suspects, "an array of node IDs");
    const opinion = describeSuspects(suspects);
    if (opinion !== this.#opinions.get(observer.id)) {
      this.#opinions.set(observer.id, opinion);
      this.world.recorder.add("event", observer.id, opinion);
    }
    for (const { id, isUp, ageMs } of this.nodes.values()) {
      if (ageMs <= NOTICED_WITHIN_MS) continue;
      if (isUp && suspects.includes(id)) {
        const detail = `${observer.id} suspects ${id}, which has been running for ${ageMs} ms`;
        throw new PropertyViolation("accuracy", detail);
      }
      if (!isUp && !suspects.includes(id) && observer.ageMs > NOTICED_WITHIN_MS) {
        const detail = `${observer.id} does not suspect ${id}, which stopped ${ageMs} ms ago`;
        throw new PropertyViolation("completeness", detail);
      }
    }
  }
}

function describeSuspects(ids: readonly string[]): string {
  return `suspects ${ids.toSorted().join(", ") || "no node"}`;
}
