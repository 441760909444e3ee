// The types that define a scenario: the mesh it needs, how it runs, and its results.
import type { Narration, Steps } from "./steps.js";
import type { MeshSpec, ScenarioMesh } from "./scenario-mesh.js";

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
export interface Measurement {
  /** JSON field name, including the unit. */
  readonly key: string;
  readonly label: string;
  readonly value: number;
  readonly unit: string | undefined;
}

export function figure(key: string, label: string, value: number, unit?: string): Measurement {
  return { key, label, value, unit };
}

/** A guarantee of the mesh, and the result of checking it. */
export interface GuaranteeCheck {
  readonly promise: string;
  readonly found: string;
  readonly held: boolean;
}

export interface Outcome {
  readonly figures: readonly Measurement[];
  readonly promises: readonly GuaranteeCheck[];
}

/** The context in which a scenario runs. */
export interface ScenarioContext {
  readonly mesh: ScenarioMesh;
  readonly narration: Narration;
  readonly steps: Steps;
  /** Aborted when the scenario is stopped. */
  readonly signal: AbortSignal;
  readonly sizes: Sizes;
}

export interface Scenario {
  readonly meshSpec: MeshSpec;
  /** @throws ExitError if the experiment could not be run */
  run(context: ScenarioContext): Promise<Outcome>;
}
