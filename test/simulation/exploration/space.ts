// The state space of a scope, searched breadth-first so that the first trace to a violation is a shortest one.
// A state is an array of numbers: each server's state, the checker's history, the remaining event budget and
// the sent messages. Messages are kept after delivery, so each may arrive late, twice or never.
//
// The core is deterministic, so each pair of server state and input is run only once, and most of the search is
// integer arithmetic.
import { type Message, nodeId } from "../../../src/raft/core/index.js";
import { Violation } from "../raft/violation.js";
import { Catalogue } from "./catalogue.js";
import { check, emptyHistory, type History, type ObservedServer } from "./checkers.js";
import { copyOf } from "./copying.js";
import { capsOf, type Scope, serversOf, renamingsFor } from "./scope.js";
import { SeenStates } from "./seen-states.js";
import type { Observation, Outcome } from "./server.js";
import { isSpent, type ReceiverState, receiverStateOf } from "./spent-messages.js";
import { deliveryStep, isAllowed, isBusy, packBudget, type Step, stepsOf } from "./steps.js";

/** The numbers of the server states and the checker's history, then the remaining budget, then the messages. */
export type State = readonly number[];

/** A step, and the server that takes it. */
export interface TakenStep {
  readonly at: number;
  readonly step: number;
}

/** The effect of a step on one server. */
interface Transition {
  readonly number: number;
  /** The server's resulting state. */
  readonly next: number;
  readonly sent: readonly number[];
  readonly seen: readonly Observation[];
}

/** Cached information about a server state. */
interface ServerStateInfo {
  readonly steps: readonly number[];
  readonly receiverState: ReceiverState;
  readonly isBusy: boolean;
  readonly transitions: Map<number, Transition>;
}

const MAX_TRANSITIONS = 2 ** 26;

export class Space {
  readonly size: number;
  readonly #serverStates: Catalogue<ObservedServer>;
  readonly #histories: Catalogue<History>;
  readonly messages: Catalogue<Message>;
  readonly #infos: ServerStateInfo[] = [];
  readonly #steps: Step[] = [];
  readonly #stepNumbers = new Map<string, number>();
  readonly #deliverySteps: number[] = [];
  readonly #receivers: number[] = [];
  readonly seen: SeenStates;
  /** The current step and the steps that were merged into it. */
  trail: TakenStep[] = [];
  #transitionCount = 0;
  /**
   * Caches the checker's history after a step. If the result depends on other servers' disks, the key includes
   * their states.
   */
  readonly #historyCache = new Map<number, number>();
  readonly #clusterHistoryCache = new Map<string, number>();

  /** `isReduced` is false only to check that the reductions are sound. No state is then subsumed or skipped. */
  constructor(
    readonly scope: Scope,
    readonly isReduced: boolean,
  ) {
    const caps = capsOf(scope);
    const renamings = renamingsFor(scope);
    this.#serverStates = new Catalogue<ObservedServer>(renamings, caps);
    this.#histories = new Catalogue<History>(renamings, caps);
    this.messages = new Catalogue<Message>(renamings, caps);
    this.size = serversOf(scope).length;
    this.seen = new SeenStates(
      this.size,
      this.#serverStates,
      this.#histories,
      this.messages,
      isReduced,
    );
  }

  /** Returns the initial state, after the scope's opening. */
  start(): State {
    let state: State = this.#boot();
    for (const line of this.scope.opening ?? []) state = this.#play(state, line);
    return state.with(this.size + 1, packBudget(this.scope.allowed));
  }

  /** Plays one line of the opening. Throws a `Violation` if it changes nothing. */
  #play(state: State, line: string): State {
    const [id = "", action = "", from] = line.split(" ");
    const at = this.scope.ids.indexOf(nodeId(id));
    let current: State = state.with(this.size + 1, packBudget({ [action]: 1 }));
    if (action !== "hears") {
      const matches = (step: number): boolean =>
        this.step(step).cost > 0 && isAllowed(current[this.size + 1] ?? 0, this.step(step));
      const step = this.#infoOf(current[at] ?? -1).steps.find(matches);
      current = (step === undefined ? undefined : this.successor(current, at, step)) ?? state;
    } else {
      for (let position = this.size + 2; position < current.length; position += 1) {
        const message = current[position] ?? -1;
        const { to, from: sender } = this.messages.at(message);
        if (to !== id || sender !== from) continue;
        current = this.successor(current, at, this.#deliveryStepOf(message)) ?? current;
      }
    }
    if (current[at] === state[at])
      throw new Violation("opening of a scope", `"${line}" changes nothing`);
    return current;
  }

  /** Returns the state in which all servers have just started. */
  #boot(): State {
    const servers = serversOf(this.scope);
    const cluster: ObservedServer[] = servers.map((server) => ({ server, observed: undefined }));
    let history = emptyHistory(this.scope.bootstrap);
    for (const [at, server] of servers.entries()) {
      const outcome: Outcome = { sent: [], observations: [] };
      server.start(outcome);
      const checked = check(history, cluster, at, outcome.observations);
      cluster[at] = { server, observed: checked.observed };
      ({ history } = checked);
    }
    const numbers = cluster.map((serverState) => this.#serverStates.intern(serverState));
    return [...numbers, this.#histories.intern(history), 0];
  }

  step(number: number): Step {
    const step = this.#steps[number];
    if (step === undefined) throw new Error(`there is no step ${number}`);
    return step;
  }

  server(state: State, at: number): ObservedServer["server"] {
    return this.#serverStates.at(state[at] ?? -1).server;
  }

  /** Calls `onNext` with each successor state, skipping steps that change nothing. Throws a `Violation`. */
  forEachNext(state: State, onNext: (next: State, taken: TakenStep) => void): void {
    const budget = state[this.size + 1] ?? 0;
    for (let at = 0; at < this.size; at += 1) {
      for (const step of this.#infoOf(state[at] ?? -1).steps) {
        if (!isAllowed(budget, this.step(step))) continue;
        const next = this.successor(state, at, step);
        if (next !== undefined) onNext(next, { at, step });
      }
    }
    for (let position = this.size + 2; position < state.length; position += 1) {
      const message = state[position] ?? -1;
      const at = this.#receiverOf(message);
      if (this.#infoOf(state[at] ?? -1).isBusy) continue;
      const step = this.#deliveryStepOf(message);
      const next = this.successor(state, at, step);
      if (next !== undefined) onNext(next, { at, step });
    }
  }

  /** Returns the state after one server's step, or undefined if it is unchanged. */
  successor(state: State, at: number, stepNumber: number): number[] | undefined {
    this.trail = [{ at, step: stepNumber }];
    const transition = this.#transition(state, at, stepNumber);
    const { next, sent } = transition;
    const { cost } = this.step(stepNumber);
    const sendsNewMessage = sent.some((message) => !state.includes(message, this.size + 2));
    if (next === state[at] && !sendsNewMessage) return undefined;
    const result = state.slice(0, this.size + 2);
    result[at] = next;
    result[this.size] = this.#checkTransition(state, at, transition);
    result[this.size + 1] = ((state[this.size + 1] ?? 0) - cost) | 0;
    for (let position = this.size + 2; position < state.length; position += 1) {
      const message = state[position] ?? -1;
      if (!this.#isSpent(message, result)) result.push(message);
    }
    const known = result.length;
    for (const message of sent) {
      if (result.includes(message, this.size + 2) || this.#isSpent(message, result)) continue;
      result.push(message);
    }
    if (this.isReduced) this.#saturate(result, at, known);
    return result;
  }

  /**
   * Eagerly delivers messages that only cause a response and change neither the server nor the checker's
   * history, since the resulting state subsumes the previous one. Of the messages that were sent before this
   * step, only those to the changed server can qualify.
   */
  #saturate(state: number[], changed: number, known: number): void {
    for (let position = this.size + 2; position < state.length; position += 1) {
      const message = state[position] ?? -1;
      const at = this.#receiverOf(message);
      if ((position < known && at !== changed) || this.#infoOf(state[at] ?? -1).isBusy) continue;
      const step = this.#deliveryStepOf(message);
      this.trail.push({ at, step });
      const before = state.length;
      const transition = this.#transition(state, at, step);
      const isResponse = transition.next === state[at] && transition.sent.length > 0;
      if (isResponse && this.#checkTransition(state, at, transition) === state[this.size]) {
        for (const sent of transition.sent) {
          if (!state.includes(sent, this.size + 2) && !this.#isSpent(sent, state)) state.push(sent);
        }
      }
      if (state.length === before) this.trail.pop();
    }
  }

  #transition(state: State, at: number, stepNumber: number): Transition {
    const { transitions } = this.#infoOf(state[at] ?? -1);
    const known = transitions.get(stepNumber);
    if (known !== undefined) return known;
    const cluster = this.#clusterOf(state);
    const server = copyOf(this.server(state, at));
    const outcome: Outcome = { sent: [], observations: [] };
    this.step(stepNumber).take(server, outcome);
    const { observed } = check(this.#historyOf(state), cluster, at, outcome.observations);
    this.#transitionCount += 1;
    if (this.#transitionCount > MAX_TRANSITIONS) throw new Error("too many transitions");
    const transition = {
      number: this.#transitionCount,
      next: this.#serverStates.intern({ server, observed }),
      sent: outcome.sent.map((message) => this.messages.intern(message)),
      seen: outcome.observations,
    };
    transitions.set(stepNumber, transition);
    return transition;
  }

  /** Returns the checker's history after the step. Throws a `Violation`. */
  #checkTransition(state: State, at: number, { number, seen }: Transition): number {
    const before = state[this.size] ?? -1;
    const position = before * MAX_TRANSITIONS + number;
    const known = this.#historyCache.get(position);
    if (known !== undefined) return known;
    const clusterKey = `${position},${state.slice(0, this.size).join()}`;
    const cachedForCluster = this.#clusterHistoryCache.get(clusterKey);
    if (cachedForCluster !== undefined) return cachedForCluster;
    const oldHistory = this.#historyOf(state);
    const { history } = check(oldHistory, this.#clusterOf(state), at, seen);
    const after = this.#histories.intern(history);
    // Other servers' disks are checked only for newly committed entries.
    if (history.global.commit === oldHistory.global.commit) this.#historyCache.set(position, after);
    else this.#clusterHistoryCache.set(clusterKey, after);
    return after;
  }

  #historyOf(state: State): History {
    return this.#histories.at(state[this.size] ?? -1);
  }

  #clusterOf(state: State): readonly ObservedServer[] {
    return state.slice(0, this.size).map((number) => this.#serverStates.at(number));
  }

  #infoOf(serverState: number): ServerStateInfo {
    const known = this.#infos[serverState];
    if (known !== undefined) return known;
    const { server } = this.#serverStates.at(serverState);
    const info: ServerStateInfo = {
      steps: stepsOf(server, this.scope.changes ?? []).map((step) => this.#numberOf(step)),
      receiverState: receiverStateOf(server),
      isBusy: isBusy(server),
      transitions: new Map(),
    };
    this.#infos[serverState] = info;
    return info;
  }

  #numberOf(step: Step): number {
    const known = this.#stepNumbers.get(step.text);
    if (known !== undefined) return known;
    const number = this.#steps.push(step) - 1;
    this.#stepNumbers.set(step.text, number);
    return number;
  }

  #deliveryStepOf(message: number): number {
    return (this.#deliverySteps[message] ??=
      this.#steps.push(deliveryStep(this.messages.at(message))) - 1);
  }

  #receiverOf(message: number): number {
    return (this.#receivers[message] ??= this.scope.ids.indexOf(this.messages.at(message).to));
  }

  #isSpent(message: number, state: State): boolean {
    if (!this.isReduced) return false;
    const { receiverState } = this.#infoOf(state[this.#receiverOf(message)] ?? -1);
    return isSpent(this.messages.at(message), receiverState);
  }
}
