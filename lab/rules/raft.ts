// The Raft simulator, as `npm run simulate` runs it.
import { RaftCore } from "../../src/raft/core/index.js";
import type { CoreFactory } from "../../test/simulation/raft/node.js";
import { simulate } from "../../test/simulation/raft/simulation.js";
import type { Observer, Run } from "../check/run.js";

export function raftRun(seed: number, nodes: number): Run {
  return (observer) => {
    const listener = observer === undefined ? {} : { onLine: observer.onLine };
    const { violation } = simulate({ seed, nodes, createCore: coresFor(observer), ...listener });
    if (violation !== undefined) throw violation;
  };
}

/** Creates real cores that notify the observer, if any, whenever one of them is called. */
export function coresFor(observer: Observer | undefined): CoreFactory {
  return (options) => {
    const core = new RaftCore(options);
    if (observer === undefined) return core;
    return new Proxy(core, {
      get: (target, key: keyof RaftCore) => {
        observer.onEnter(options.id);
        return target[key].bind(target);
      },
    });
  };
}
