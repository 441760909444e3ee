// Runs one step of the machine torture: injects a fault, heals it, and removes a machine whenever the status allows.
import { waitFor } from "../../../support/wait-for.js";
import { FAULTS, isNamedBy, type MachineFault } from "../../deploy/servers/fault-catalogue.js";
import { type JournalEntry, KINDS } from "../../deploy/servers/journal.js";
import { place, type Placement } from "../../deploy/servers/roles.js";
import type { Servers } from "../../deploy/servers/servers.js";
import { type HealthSample, HealthWatch, saysYes } from "./health-watch.js";
import type { Step } from "./sequence.js";

/** Health must name a fault within this time. Until it does, "yes" may be outdated. */
const NAMING_LIMIT_MS = 15_000;
/** A longer pause is a stall. It leaves room for a busy host; the failover benchmark measures the pauses. */
const PAUSE_LIMIT_MS = 20_000;
const RECOVERY_LIMIT_MS = 150_000;
/** Covers the locks and leases of tasks that were running during a fault. */
const FINISH_LIMIT_MS = 120_000;

export interface Violation {
  readonly check: "stalled" | "unnamed" | "false-yes" | "not-ready" | "lost";
  readonly message: string;
}

export interface Phase {
  readonly name: string;
  readonly startedAtMs: number;
  /** The longest pause of each application, in the order of `KINDS`. */
  readonly pausesMs: readonly number[];
  /** When the last working machine named the fault. */
  readonly namedAfterMs: number | undefined;
}

export interface Outcome {
  readonly placement: Placement;
  readonly phases: readonly Phase[];
  readonly violations: readonly Violation[];
  readonly failedCalls: readonly JournalEntry[];
  readonly samples: readonly HealthSample[];
}

interface Injection {
  readonly fault: MachineFault;
  readonly machines: readonly string[];
  /** The machines that still work. */
  readonly witnesses: readonly string[];
  readonly startedAtMs: number;
  readonly injectedAtMs: number;
  readonly heal: () => void | Promise<void>;
}

export class Trial {
  readonly #servers: Servers;
  readonly #step: Step;
  readonly #watch: HealthWatch;
  readonly #phases: Phase[] = [];
  readonly #violations: Violation[] = [];

  /**
   * The mesh must be complete and under load, and is so again afterwards.
   * @param holdMs the minimum duration of the fault
   */
  static async run(servers: Servers, step: Step, holdMs: number): Promise<Outcome> {
    const placement = await place(servers, step.target, step.random);
    const startedAtMs = Date.now();
    const trial = new Trial(servers, step);
    try {
      await trial.#suffer(placement, holdMs);
      await trial.#recover();
      await trial.#checkNothingLost();
    } finally {
      trial.#watch.stop();
    }
    return {
      placement,
      phases: trial.#phases,
      violations: trial.#violations,
      failedCalls: servers.journal.failedSince(startedAtMs),
      samples: trial.#watch.samples,
    };
  }

  private constructor(servers: Servers, step: Step) {
    this.#servers = servers;
    this.#step = step;
    this.#watch = new HealthWatch(servers);
  }

  async #suffer(placement: Placement, holdMs: number): Promise<void> {
    const injection = await this.#inject(FAULTS[this.#step.fault], placement.machines);
    const { fault, witnesses, startedAtMs, injectedAtMs } = injection;
    const namedAtMs = await this.#checkNamed("fault", injection);

    // A verdict counts once that machine has named the fault, or has had the time to.
    const limitMs = injectedAtMs + NAMING_LIMIT_MS;
    const isTolerant = (): boolean =>
      this.#servers.hosts.some((host) => {
        const sinceMs = witnesses.includes(host) ? (namedAtMs ?? limitMs) : limitMs;
        return this.#watch.since(host, sinceMs).some(saysYes);
      });
    const endMs = Math.max(injectedAtMs + holdMs, namedAtMs ?? limitMs);
    const hasEnded = (): boolean =>
      Date.now() > endMs &&
      (fault.isTotal === true || witnesses.every((host) => this.#hasReported(host, endMs)));
    await waitFor("the fault ends", () => isTolerant() || hasEnded(), Infinity);

    const isWorking = fault.isTotal !== true && (await this.#checkWork("fault", startedAtMs));
    this.#record("fault", startedAtMs, namedAtMs);
    const victim = this.#victimAmong(witnesses, placement);
    const removal =
      isWorking && isTolerant()
        ? await this.#remove(victim, "during the fault", placement.machines)
        : undefined;
    await injection.heal();
    await removal?.heal();
  }

  /** Removes a machine at the first "yes", which is when it is most likely to be premature. */
  async #recover(): Promise<void> {
    const healedAtMs = Date.now();
    const { hosts } = this.#servers;
    this.#servers.startExited();
    const isWorking = await this.#checkWork("heal", healedAtMs);
    const isTolerant = await holds(
      () => hosts.some((host) => this.#watch.since(host, healedAtMs).some(saysYes)),
      RECOVERY_LIMIT_MS,
    );
    this.#record("heal", healedAtMs);
    if (!isTolerant) {
      this.#violate("not-ready", 'no "yes" after the heal, so all machines were restarted');
      await this.#servers.kill(...hosts);
      this.#servers.startExited();
    } else if (isWorking) {
      await (await this.#remove(this.#step.removal.host, "after the heal", [])).heal();
    }
    await this.#servers.waitUntilReady().catch((error: unknown) => {
      this.#violate("not-ready", `status --wait-ready failed: ${String(error).trim()}`);
    });
    await this.#servers.waitUntilTolerant();
  }

  /** The loss of the leader or the primary is the hardest. A faulty machine is no further loss. */
  #victimAmong(witnesses: readonly string[], { leader, primary }: Placement): string {
    const weighted = [...witnesses, leader, primary, primary];
    return this.#step.random.pick(weighted.filter((host) => witnesses.includes(host))) ?? "";
  }

  /** Tests a "yes". */
  async #remove(host: string, when: string, faulty: readonly string[]): Promise<Injection> {
    const { fault } = this.#step.removal;
    const phase = `${host} ${fault} ${when}`;
    const injection = await this.#inject(FAULTS[fault], [host]);
    const witnesses = injection.witnesses.filter((one) => !faulty.includes(one));
    const [namedAtMs] = await Promise.all([
      this.#checkNamed(phase, { ...injection, witnesses }),
      this.#checkWork(phase, injection.startedAtMs, "false-yes"),
    ]);
    this.#record(phase, injection.startedAtMs, namedAtMs);
    const stillYes = witnesses.filter((one) => this.#watch.since(one, 0).slice(-1).some(saysYes));
    if (stillYes.length > 0)
      this.#violate("false-yes", `${phase}: ${stillYes.join(" and ")} still reported "yes"`);
    return injection;
  }

  async #inject(fault: MachineFault, machines: readonly string[]): Promise<Injection> {
    const startedAtMs = Date.now();
    const heal = await fault.inject(this.#servers, ...machines);
    const witnesses = this.#servers.hosts.filter((host) => !machines.includes(host));
    return { fault, machines, witnesses, startedAtMs, injectedAtMs: Date.now(), heal };
  }

  /** @returns when the last witness named the fault, if all did in time */
  async #checkNamed(phase: string, injection: Injection): Promise<number | undefined> {
    const { fault, machines, witnesses, injectedAtMs } = injection;
    if (fault.parts.length === 0 || witnesses.length === 0) return undefined;
    const limitMs = injectedAtMs + NAMING_LIMIT_MS;
    const namedAtMs = (host: string): number =>
      this.#watch
        .since(host, injectedAtMs)
        .find(({ health }) => health.findings?.some((one) => isNamedBy(one, fault, machines)))
        ?.atMs ?? Infinity;
    const late = () => witnesses.filter((host) => namedAtMs(host) > limitMs);
    if (await holds(() => late().length === 0, limitMs - Date.now()))
      return Math.max(...witnesses.map(namedAtMs));
    const reports = late().map((host) => {
      const health = this.#watch.since(host, injectedAtMs).at(-1)?.health;
      const findings = JSON.stringify(health?.findings ?? []);
      return `${host} ${health === undefined ? "did not respond" : `is ${health.status} with ${findings}`}`;
    });
    const expected = `${fault.parts.join(" or ")} of ${machines.join(" or ")}`;
    this.#violate("unnamed", `${phase}: expected ${expected}, but ${reports.join("; ")}`);
    return undefined;
  }

  /** Every application must finish a new task, and must not have stalled since `sinceMs`. */
  async #checkWork(
    phase: string,
    sinceMs: number,
    check: Violation["check"] = "stalled",
  ): Promise<boolean> {
    const { journal } = this.#servers;
    const nowMs = Date.now();
    const stalled = () =>
      KINDS.filter((kind) => journal.longestPauseMs(kind, sinceMs, Date.now()) > PAUSE_LIMIT_MS);
    const hasResult = () => journal.idleSince(nowMs).length === 0 || stalled().length > 0;
    // A new task can wait behind a backlog while work continues.
    const isDecided = await holds(hasResult, FINISH_LIMIT_MS);
    const failing = isDecided ? stalled() : journal.idleSince(nowMs);
    if (failing.length === 0) return true;
    const problem = isDecided ? `stopped for ${PAUSE_LIMIT_MS / 1_000} s` : "finished no new task";
    this.#violate(check, `${phase}: ${failing.join(", ")} ${problem}`);
    return false;
  }

  async #checkNothingLost(): Promise<void> {
    const nowMs = Date.now();
    const sinceMs = this.#phases[0]?.startedAtMs ?? 0;
    await this.#checkWork("end", nowMs);
    // An earlier step has reported the older ones.
    const unfinished = () =>
      this.#servers.journal
        .unfinished(nowMs)
        .filter(({ atMs }) => atMs > sinceMs - FINISH_LIMIT_MS);
    if (await holds(() => unfinished().length === 0, FINISH_LIMIT_MS)) return;
    const tasks = unfinished().map(({ kind, id }) => `${kind} ${id}`);
    this.#violate("lost", `${tasks.length} acknowledged tasks did not finish, such as ${tasks[0]}`);
  }

  /** Whether a machine has responded to a request sent after the given time, or has had long enough to. */
  #hasReported(host: string, sinceMs: number): boolean {
    return this.#watch.since(host, sinceMs).length > 0 || Date.now() > sinceMs + NAMING_LIMIT_MS;
  }

  #record(name: string, startedAtMs: number, namedAtMs?: number): void {
    const { journal } = this.#servers;
    const pausesMs = KINDS.map((kind) => journal.longestPauseMs(kind, startedAtMs, Date.now()));
    const namedAfterMs = namedAtMs === undefined ? undefined : namedAtMs - startedAtMs;
    this.#phases.push({ name, startedAtMs, pausesMs, namedAfterMs });
  }

  #violate(check: Violation["check"], message: string): void {
    this.#violations.push({ check, message });
  }
}

function holds(condition: () => boolean, withinMs: number): Promise<boolean> {
  return waitFor("a condition holds", condition, withinMs).catch(() => false);
}
