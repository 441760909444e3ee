// The types that define a scenario: the mesh it needs, how it runs, and its results.
import type { Narration, Steps } from "./steps.js";
import type { MeshShape, ScenarioMesh } from "./scenario-mesh.js";

/** Sizes that the user can set. Each scenario reads only those it offers. */
export interface Sizes {
  readonly tasks: number;
  readonly taskMs: number;
  /** Duration of the fault. */
  readonly forMs: number;
  /** Submissions per second. */
  readonly rate: number;
  /** Number of repetitions. */
  readonly rounds: number;
}

/** A measurement or count. */
export interface Figure {
  /** JSON field name, including the unit. */
  readonly key: string;
  readonly label: string;
  readonly value: number;
  readonly unit?: string;
}

/** A guarantee of the mesh, and the result of checking it. */
export interface PromiseCheck {
  readonly promise: string;
  readonly found: string;
  readonly held: boolean;
}

export interface Outcome {
  readonly figures: readonly Figure[];
  readonly promises: readonly PromiseCheck[];
}

/** The context in which a scenario runs. */
export interface Stage {
  readonly mesh: ScenarioMesh;
  readonly narration: Narration;
  readonly steps: Steps;
  /** Aborted when the scenario is stopped. */
  readonly signal: AbortSignal;
  readonly sizes: Sizes;
}

export interface Scenario {
  shape(sizes: Sizes): MeshShape;
  /** @throws ExitError if the experiment could not be run */
  play(stage: Stage): Promise<Outcome>;
}
