// The state space of a scope, searched breadth-first so that the first trace to a violation is a shortest one.
// A state is an array of numbers: each server's state, the checker's history, the remaining event budget and
// the sent messages. Messages are kept after delivery, so each may arrive late, twice or never.
//
// The core is deterministic, so each pair of server state and input is run only once, and most of the search is
// integer arithmetic.
import { type Message, nodeId } from "../../src/raft/core/index.js";
import { Violation } from "../simulation/violation.js";
import { Catalogue } from "./catalogue.js";
import { check, emptyHistory, type History, type Watched } from "./checkers.js";
import { copyOf } from "./copying.js";
import { capsOf, type Scope, serversOf, renamingsFor } from "./scope.js";
import { SeenStates } from "./seen-states.js";
import type { Observation, Outcome } from "./server.js";
import { isSpent, type Listener, listenerOf } from "./spent-messages.js";
import { arrival, isAllowed, isBusy, packAllowed, type Step, stepsOf } from "./steps.js";

/** The numbers of the server states and the checker's history, then the remaining budget, then the messages. */
export type State = readonly number[];

/** A step, and the server that takes it. */
export interface Taken {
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
interface Known {
  readonly steps: readonly number[];
  readonly listener: Listener;
  readonly isBusy: boolean;
  readonly transitions: Map<number, Transition>;
}

const MAX_TRANSITIONS = 2 ** 26;

export class Space {
  readonly size: number;
  readonly #watched: Catalogue<Watched>;
  readonly #histories: Catalogue<History>;
  readonly messages: Catalogue<Message>;
  readonly #known: Known[] = [];
  readonly #steps: Step[] = [];
  readonly #stepNumbers = new Map<string, number>();
  readonly #arrivals: number[] = [];
  readonly #receivers: number[] = [];
  readonly seen: SeenStates;
  /** The current step and the steps that were merged into it. */
  trail: Taken[] = [];
  #transitions = 0;
  /**
   * Caches the checker's history after a step. If the result depends on other servers' disks, the key includes
   * their states.
   */
  readonly #judged = new Map<number, number>();
  readonly #judgedWithOthers = new Map<string, number>();

  /** `isReduced` is false only to check that the reductions are sound. No state is then subsumed or skipped. */
  constructor(
    readonly scope: Scope,
    readonly isReduced: boolean,
  ) {
    const caps = capsOf(scope);
    const renamings = renamingsFor(scope);
    this.#watched = new Catalogue<Watched>(renamings, caps);
    this.#histories = new Catalogue<History>(renamings, caps);
    this.messages = new Catalogue<Message>(renamings, caps);
    this.size = serversOf(scope).length;
    this.seen = new SeenStates(this.size, this.#watched, this.#histories, this.messages, isReduced);
  }

  /** Returns the initial state, after the scope's opening. */
  start(): State {
    let state: State = this.#boot();
    for (const line of this.scope.opening ?? []) state = this.#play(state, line);
    return state.with(this.size + 1, packAllowed(this.scope.allowed));
  }

  /** Plays one line of the opening. Throws a `Violation` if it changes nothing. */
  #play(state: State, line: string): State {
    const [id = "", what = "", from] = line.split(" ");
    const at = this.scope.ids.indexOf(nodeId(id));
    let now: State = state.with(this.size + 1, packAllowed({ [what]: 1 }));
    if (what !== "hears") {
      const isMeant = (step: number): boolean =>
        this.step(step).cost > 0 && isAllowed(now[this.size + 1] ?? 0, this.step(step));
      const step = this.#knownOf(now[at] ?? -1).steps.find(isMeant);
      now = (step === undefined ? undefined : this.after(now, at, step)) ?? state;
    } else {
      for (let place = this.size + 2; place < now.length; place += 1) {
        const message = now[place] ?? -1;
        const { to, from: sender } = this.messages.at(message);
        if (to !== id || sender !== from) continue;
        now = this.after(now, at, this.#arrivalOf(message)) ?? now;
      }
    }
    if (now[at] === state[at])
      throw new Violation("opening of a scope", `"${line}" changes nothing`);
    return now;
  }

  /** Returns the state in which all servers have just started. */
  #boot(): State {
    const servers = serversOf(this.scope);
    const cluster: Watched[] = servers.map((server) => ({ server, observed: undefined }));
    let history = emptyHistory(this.scope.bootstrap);
    for (const [at, server] of servers.entries()) {
      const outcome: Outcome = { sent: [], seen: [] };
      server.start(outcome);
      const checked = check(history, cluster, at, outcome.seen);
      cluster[at] = { server, observed: checked.observed };
      ({ history } = checked);
    }
    const numbers = cluster.map((watched) => this.#watched.numberOf(watched));
    return [...numbers, this.#histories.numberOf(history), 0];
  }

  step(number: number): Step {
    const step = this.#steps[number];
    if (step === undefined) throw new Error(`there is no step ${number}`);
    return step;
  }

  server(state: State, at: number): Watched["server"] {
    return this.#watched.at(state[at] ?? -1).server;
  }

  /** Calls `found` with each successor state, skipping steps that change nothing. Throws a `Violation`. */
  forEachNext(state: State, found: (next: State, taken: Taken) => void): void {
    const left = state[this.size + 1] ?? 0;
    for (let at = 0; at < this.size; at += 1) {
      for (const step of this.#knownOf(state[at] ?? -1).steps) {
        if (!isAllowed(left, this.step(step))) continue;
        const next = this.after(state, at, step);
        if (next !== undefined) found(next, { at, step });
      }
    }
    for (let place = this.size + 2; place < state.length; place += 1) {
      const message = state[place] ?? -1;
      const at = this.#receiverOf(message);
      if (this.#knownOf(state[at] ?? -1).isBusy) continue;
      const step = this.#arrivalOf(message);
      const next = this.after(state, at, step);
      if (next !== undefined) found(next, { at, step });
    }
  }

  /** Returns the state after one server's step, or undefined if it is unchanged. */
  after(state: State, at: number, stepNumber: number): number[] | undefined {
    this.trail = [{ at, step: stepNumber }];
    const transition = this.#transition(state, at, stepNumber);
    const { next, sent } = transition;
    const { cost } = this.step(stepNumber);
    const isNews = sent.some((message) => !state.includes(message, this.size + 2));
    if (next === state[at] && !isNews) return undefined;
    const result = state.slice(0, this.size + 2);
    result[at] = next;
    result[this.size] = this.#judge(state, at, transition);
    result[this.size + 1] = ((state[this.size + 1] ?? 0) - cost) | 0;
    for (let place = this.size + 2; place < state.length; place += 1) {
      const message = state[place] ?? -1;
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
   * history, since the resulting state subsumes the previous one. Of the messages before `known`, only those to
   * the changed server can qualify.
   */
  #saturate(state: number[], changed: number, known: number): void {
    for (let place = this.size + 2; place < state.length; place += 1) {
      const message = state[place] ?? -1;
      const at = this.#receiverOf(message);
      if ((place < known && at !== changed) || this.#knownOf(state[at] ?? -1).isBusy) continue;
      const step = this.#arrivalOf(message);
      this.trail.push({ at, step });
      const before = state.length;
      const transition = this.#transition(state, at, step);
      const isResponse = transition.next === state[at] && transition.sent.length > 0;
      if (isResponse && this.#judge(state, at, transition) === state[this.size]) {
        for (const sent of transition.sent) {
          if (!state.includes(sent, this.size + 2) && !this.#isSpent(sent, state)) state.push(sent);
        }
      }
      if (state.length === before) this.trail.pop();
    }
  }

  #transition(state: State, at: number, stepNumber: number): Transition {
    const { transitions } = this.#knownOf(state[at] ?? -1);
    const known = transitions.get(stepNumber);
    if (known !== undefined) return known;
    const cluster = this.#clusterOf(state);
    const server = copyOf(this.server(state, at));
    const outcome: Outcome = { sent: [], seen: [] };
    this.step(stepNumber).take(server, outcome);
    const { observed } = check(this.#historyOf(state), cluster, at, outcome.seen);
    this.#transitions += 1;
    if (this.#transitions > MAX_TRANSITIONS) throw new Error("too many transitions");
    const transition = {
      number: this.#transitions,
      next: this.#watched.numberOf({ server, observed }),
      sent: outcome.sent.map((message) => this.messages.numberOf(message)),
      seen: outcome.seen,
    };
    transitions.set(stepNumber, transition);
    return transition;
  }

  /** Returns the checker's history after the step. Throws a `Violation`. */
  #judge(state: State, at: number, { number, seen }: Transition): number {
    const before = state[this.size] ?? -1;
    const place = before * MAX_TRANSITIONS + number;
    const known = this.#judged.get(place);
    if (known !== undefined) return known;
    const others = `${place},${state.slice(0, this.size).join()}`;
    const knownWithOthers = this.#judgedWithOthers.get(others);
    if (knownWithOthers !== undefined) return knownWithOthers;
    const old = this.#historyOf(state);
    const { history } = check(old, this.#clusterOf(state), at, seen);
    const after = this.#histories.numberOf(history);
    // Other servers' disks are checked only for newly committed entries.
    if (history.global.commit === old.global.commit) this.#judged.set(place, after);
    else this.#judgedWithOthers.set(others, after);
    return after;
  }

  #historyOf(state: State): History {
    return this.#histories.at(state[this.size] ?? -1);
  }

  #clusterOf(state: State): readonly Watched[] {
    return state.slice(0, this.size).map((number) => this.#watched.at(number));
  }

  #knownOf(watched: number): Known {
    const known = this.#known[watched];
    if (known !== undefined) return known;
    const { server } = this.#watched.at(watched);
    const made: Known = {
      steps: stepsOf(server, this.scope.changes ?? []).map((step) => this.#numberOf(step)),
      listener: listenerOf(server),
      isBusy: isBusy(server),
      transitions: new Map(),
    };
    this.#known[watched] = made;
    return made;
  }

  #numberOf(step: Step): number {
    const known = this.#stepNumbers.get(step.text);
    if (known !== undefined) return known;
    const number = this.#steps.push(step) - 1;
    this.#stepNumbers.set(step.text, number);
    return number;
  }

  #arrivalOf(message: number): number {
    return (this.#arrivals[message] ??= this.#steps.push(arrival(this.messages.at(message))) - 1);
  }

  #receiverOf(message: number): number {
    return (this.#receivers[message] ??= this.scope.ids.indexOf(this.messages.at(message).to));
  }

  #isSpent(message: number, state: State): boolean {
    if (!this.isReduced) return false;
    const { listener } = this.#knownOf(state[this.#receiverOf(message)] ?? -1);
    return isSpent(this.messages.at(message), listener);
  }
}
