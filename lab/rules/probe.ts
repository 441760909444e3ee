// Wraps the learner's code. The simulation always continues with the learner's result; the real code
// runs alongside only to identify the calls that went wrong.

type Callable = (...args: unknown[]) => unknown;
type Constructor = new () => Partial<Record<string, Callable>>;

export interface Mismatch {
  readonly name: string;
  readonly args: readonly unknown[];
  readonly actual: unknown;
  readonly expected: unknown;
}

/** The learner's code threw `cause`. */
export class LearnerError extends Error {
  override readonly name = "LearnerError";
}

export const probe: { calls: number; onMismatch: (mismatch: Mismatch) => void } = {
  calls: 0,
  onMismatch: () => undefined,
};

export function compareFunction(name: string, real: Callable, learner: Callable): Callable {
  return (...args) => {
    probe.calls += 1;
    const expected = real(...args);
    const actual = callLearnerCode(name, () => learner(...args));
    if (actual !== expected) probe.onMismatch({ name, args, actual, expected });
    return actual;
  };
}

/** Each instance holds a real and a learner's object, and calls every method on both. */
export function compareClass(name: string, Real: Constructor, Learner: Constructor): unknown {
  const methods = Object.getOwnPropertyNames(Real.prototype).filter((key) => key !== "constructor");
  return function Compared(): Record<string, Callable> {
    const real = new Real();
    const learner = callLearnerCode(name, () => new Learner());
    return Object.fromEntries(
      methods.map((key) => [
        key,
        compareFunction(key, boundMethod(real, key), boundMethod(learner, key)),
      ]),
    );
  };
}

function boundMethod(instance: InstanceType<Constructor>, key: string): Callable {
  return (...args) => {
    if (instance[key] === undefined) throw new TypeError(`the method ${key} is missing`);
    return instance[key](...args);
  };
}

function callLearnerCode<Result>(name: string, call: () => Result): Result {
  try {
    return call();
  } catch (cause) {
    throw new LearnerError(name, { cause });
  }
}
