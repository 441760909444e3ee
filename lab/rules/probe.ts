// Wraps the learner's rule, to record its calls and report unsafe results. The product's own rule does not run.
import { Recorder } from "../check/recorder.js";
import { expectValue } from "../simulator/describe.js";
import { describeCall } from "./describe-call.js";
import { REQUIREMENTS } from "./requirements.js";

type Callable = (...args: unknown[]) => unknown;
type Constructor = new () => Partial<Record<string, Callable>>;

export function probeFunction(name: string, learner: Callable): Callable {
  const { returns, hazard } = REQUIREMENTS[name] ?? {};
  return (...args) => {
    const recorder = Recorder.current;
    const result = recorder.call(name, () => learner(...args));
    recorder.add("call", recorder.node, () => describeCall(name, args, result));
    if (returns !== undefined)
      expectValue(returns.accepts(result), `the result of ${name}`, result, returns.text);
    const found = hazard?.(result as never, ...(args as never[]));
    if (found !== undefined) recorder.hazard(found[0], `${recorder.node} ${found[1]}`);
    return result;
  };
}

export function probeClass(name: string, Learner: Constructor): unknown {
  return function Probed(): object {
    const learner = Recorder.current.call(name, () => new Learner());
    return new Proxy(learner, {
      get: (_, method: string) =>
        probeFunction(method, (...args) => {
          if (learner[method] === undefined) throw new TypeError(`the method ${method} is missing`);
          return learner[method](...args);
        }),
    });
  };
}
