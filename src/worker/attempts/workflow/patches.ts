// Decides `ctx.patched`. A task has passed a call of it if code without that marker has recorded anything beyond it.
//
// The calls of a name are numbered, and `patched:` markers store their values. They share the commit of the next
// write, and also show which runs knew the name.
import { StepKind } from "../../../gen/mesh/v1/steps.js";
import type { Inference, PassedBy } from "../inference/inference.js";
import { labelFor, nameIn, type RecordedCall } from "../replay/calls.js";
import type { RunState } from "../replay/run-state.js";
import { tryIdOf } from "../steps/step-errors.js";
import type { StoredStep } from "../steps/step-log.js";
import { announcementsIn } from "./undo-record.js";

interface Patch {
  count: number;
  readonly values: Map<number, boolean>;
  readonly knowingFences: Set<number>;
}

export type Trace = Pick<StoredStep, "position" | "fence"> & { readonly isReached: () => boolean };

export class Patches {
  readonly #run: RunState;
  /** Everything that earlier runs have started, by position. */
  readonly #traces: readonly Trace[];
  readonly #patches = new Map<string, Patch>();
  readonly #unwritten = new Map<string, [number, boolean][]>();
  /** A suspended run can continue in another attempt. */
  #writtenFence: number | undefined;

  constructor(run: RunState, recorded: readonly RecordedCall[], children: readonly Trace[] = []) {
    const { log, calls } = run;
    this.#run = run;
    run.beforeAppend.push(() => this.#write());
    const unfinished = [...log.markers("failed:1:"), ...announcementsIn(log)]
      .filter(([name]) => log.find(StepKind.RUN, name) === undefined && !name.includes("/"))
      .map(([name, step]) => ({ step, key: `1 ${labelFor({ kind: StepKind.RUN, name })}` }));
    this.#traces = [...recorded, ...unfinished]
      .map(({ step, key }): Trace => ({ ...step, isReached: () => calls.wasCalled(key) }))
      .concat(children)
      .sort((a, b) => a.position - b.position);
    for (const [, { value = "", fence }] of log.markers("patched:")) {
      for (const [name, calls] of JSON.parse(value) as [string, [number, boolean][]][]) {
        const { values, knowingFences } = this.#patchOf(name);
        knowingFences.add(fence);
        for (const call of calls) values.set(...call);
      }
    }
  }

  decide(name: string, inference: Inference | undefined): boolean {
    const passedBy = inference?.onPatched();
    const patch = this.#patchOf(name);
    const unwritten = this.#unwritten.get(name) ?? [];
    this.#unwritten.set(name, unwritten);
    const stored = patch.values.get((patch.count += 1));
    const value = stored ?? !this.#hasPassed(patch, passedBy, inference?.branches.isParallel);
    if (stored === undefined) unwritten.push([patch.count, value]);
    return value;
  }

  #write(): void {
    const fence = this.#run.options.fence?.();
    for (const [name, { count }] of fence === this.#writtenFence ? [] : this.#patches)
      if (count > 0 && !this.#unwritten.has(name)) this.#unwritten.set(name, []);
    this.#writtenFence = fence;
    // A run that restarts has made its calls in the wrong order.
    if (this.#unwritten.size === 0 || this.#run.isRestarting) return;
    const value = JSON.stringify([...this.#unwritten]);
    this.#unwritten.clear();
    this.#run.beforeNextEffect(this.#run.log.appendNumbered("patched:", value), "ctx.patched");
  }

  #hasPassed({ knowingFences }: Patch, passedBy: PassedBy, isParallel = false): boolean {
    if (passedBy !== undefined) return passedBy !== null && !knowingFences.has(passedBy);
    const { calls, log, options } = this.#run;
    let { lastStoredPosition } = calls;
    // No earlier run has continued from the new result of a step that an operator has retried.
    const { label = "", stored } = calls.lastDelivered ?? {};
    if (!stored && log.precedes(`failed:${tryIdOf(nameIn(label), 1)}`, "rerun:")) return false;
    if (isParallel && calls.lastDelivered !== undefined) {
      // Other branches have records beyond this outcome. Only later commits can have followed its arrival.
      if (stored === undefined) return false;
      const { position, finishedAtMs } = log.findMarker(`order:${stored.position}`) ?? stored;
      lastStoredPosition = position;
      while (
        !options.isSimulated &&
        log.steps[lastStoredPosition + 1]?.finishedAtMs === (finishedAtMs ?? 0)
      )
        lastStoredPosition += 1;
    }
    const trace = this.#traces.findLast(
      ({ position, fence, isReached }) =>
        position <= lastStoredPosition || !(knowingFences.has(fence) || isReached()),
    );
    return trace !== undefined && trace.position > lastStoredPosition;
  }

  #patchOf(name: string): Patch {
    const patch = this.#patches.get(name) ?? {
      count: 0,
      values: new Map<number, boolean>(),
      knowingFences: new Set<number>(),
    };
    this.#patches.set(name, patch);
    return patch;
  }
}
