// Generates an order from a seed: a saga that keeps the rules or breaks one, and the faults that it meets.
import { Prng } from "../../../../simulation/raft/prng.js";
import type { Setup } from "../run.js";
import {
  type Action,
  CANCEL,
  DEPLOY,
  type HandlerKind,
  kill,
  type Sdk,
  STEP_TIMEOUT_MS,
  thrice,
} from "../case.js";
import {
  all,
  attempt,
  call,
  DAY_MS,
  each,
  event,
  failOnceAt,
  harmless,
  invoke,
  IO,
  list,
  loop,
  mail,
  patched,
  type Program,
  race,
  read,
  RETHROW,
  set,
  sleep,
  step,
  SUSPENDING_MS,
  UNDO,
  undoable,
  value,
  when,
} from "../program.js";
import type { Fault, Faults } from "../provider.js";

/** Rule 1 is broken by a step that ignores its key, which no engine can see. An operator breaks rule 10. */
export const BREACHES = [
  "renames a step",
  "repeats a name after I/O",
  "overlaps calls after I/O",
  "has children without keys",
  "declares nothing",
  "inserts an undo",
  "rethrows a failure that it has seen",
] as const;
export type Breach = (typeof BREACHES)[number];

const FORMS = ["step", "step", "nested step", "child", "child saga"] as const;
const DEFECTS = ["none", "none", "decline", "outage", "failed undo", "timeout"] as const;
/** A run that ends after one row repeats no name, so no engine can object. The kills cannot end this many. */
const ROWS = ["a", "b", "c", "d", "e", "f", "g", "h"];

export interface Order extends Setup {
  readonly seed: number;
  readonly handler: HandlerKind;
  readonly breach: Breach | undefined;
  /** By action: what happens while the provider holds its first request. */
  readonly disturbances: Readonly<Record<string, readonly Action[]>>;
  /** Whether the deploy comes while the order waits for its approval. */
  readonly deploysAtApproval: boolean;
  /** Whether the deploy is the operator's remedy for a stop. */
  readonly deployIsFix: boolean;
  /** The effects that must hold together or not at all. */
  readonly trade: readonly string[];
  /** The other effects of a completed order. */
  readonly notices: readonly string[];
  readonly isShipmentReversible: boolean;
  /** What the reason of a stop must match, if the order keeps the rules. */
  readonly allowedStops: readonly RegExp[];
}

class Generator {
  readonly #random: Prng;
  readonly #children: Record<string, Program> = {};
  readonly #defect: (typeof DEFECTS)[number];
  /** The action that has the defect. */
  readonly #victim: string;
  readonly #reservations: readonly string[];
  readonly #isShipmentFinal: boolean;

  constructor(
    readonly seed: number,
    readonly sdk: Sdk,
    readonly breach: Breach | undefined,
  ) {
    this.#random = new Prng(seed);
    // A blocking function cannot be interrupted.
    const defects = DEFECTS.filter((one) => one !== "timeout" || sdk !== "python-blocking");
    this.#defect = this.#pick(defects);
    this.#victim = this.#pick(["charge", "ship", "check"]);
    if (breach === "declares nothing") [this.#defect, this.#victim] = ["decline", "check"];
    if (breach === "rethrows a failure that it has seen")
      [this.#defect, this.#victim] = ["decline", "charge"];
    this.#reservations = this.#random.chance(0.3) ? ["reserve a", "reserve b"] : ["reserve"];
    this.#isShipmentFinal = breach !== "declares nothing" && this.#random.chance(0.4);
  }

  generate(): Order {
    const { seed, breach } = this;
    const random = this.#random;
    const change = breach ? undefined : this.#pick(["add", "patch", "remove", "reorder"] as const);
    const [main, next] = this.#versions(change);
    const trade = [...this.#reservations, "charge", "ship"];
    const deployIsFix = /I\/O|keys/.test(breach ?? "");
    // A deploy that removes the task's position looks like a renaming.
    const deploysAnywhere = change !== undefined && change !== "remove" && random.chance(0.5);
    const disturbances = this.#disturbances(trade, deploysAnywhere);
    const rows = { "repeats a name after I/O": "notify", "has children without keys": "mail" }[
      breach as string
    ];
    return {
      seed,
      breach,
      handler: change === "patch" ? "workflow" : this.#pick(["workflow", "plain"]),
      main,
      deploys: [{ main: next }],
      children: this.#children,
      world: { rows: ROWS },
      task: { backoffMs: this.#pick([10, 10, SUSPENDING_MS]) },
      faults: this.#faults(trade, Object.keys(disturbances)),
      disturbances,
      deploysAtApproval: !deployIsFix && !deploysAnywhere,
      deployIsFix,
      trade,
      notices: ["mail receipt", ...(rows === undefined ? [] : ROWS.map((row) => `${rows} ${row}`))],
      isShipmentReversible: !this.#isShipmentFinal && breach !== "declares nothing",
      allowedStops: this.#allowedStops(),
    };
  }

  /** The handler before and after the deploy. */
  #versions(change: "add" | "patch" | "remove" | "reorder" | undefined): [Program, Program] {
    const { breach } = this;
    const canOverlap = this.sdk !== "python-blocking";
    const isParallel =
      canOverlap &&
      (breach === "overlaps calls after I/O" || (!breach && this.#random.chance(0.4)));
    const reserve = this.#reserve();
    const charge =
      breach === "renames a step"
        ? undoable("charge", this.#limitsOf("charge"))
        : this.#act("charge", { undo: UNDO });
    const ship =
      breach === "declares nothing"
        ? step("ship")
        : this.#act("ship", this.#isShipmentFinal ? { final: true } : { undo: UNDO });
    const approval =
      canOverlap && !breach && this.#random.chance(0.5)
        ? race(event("approval"), sleep("expiry", DAY_MS))
        : event("approval");
    const parts = {
      start: [step("quote"), step("audit"), step("score")] as Program,
      pay: (isParallel ? all(reserve, charge) : [reserve, charge]) as Program,
      extra: [] as Program,
      finish: [
        harmless("ask"),
        approval,
        ship,
        mail("receipt"),
        harmless("check", this.#limitsOf("check")),
      ],
      end: [] as Program,
    };
    const version = (changes: Partial<typeof parts> = {}): Program =>
      Object.values({ ...parts, ...changes });
    const overRows = (rows: Program, body: Program) =>
      version({ end: loop(rows, [body, call("mark {item}"), failOnceAt("b")]) });
    const unmarked = read("rows", "mark");
    const notify = harmless("notify", { does: "notify {item}" });
    switch (breach ?? change) {
      case "add":
        return [
          version(),
          version({ start: [step("greet"), parts.start], extra: harmless("note") }),
        ];
      case "patch":
        return [
          version(),
          version({ extra: when(patched("insurance"), true, undoable("insure")) }),
        ];
      case "remove":
        return [version(), version({ start: [step("quote"), step("score")] })];
      case "reorder":
        return [version(), version({ start: [step("quote"), step("score"), step("audit")] })];
      case "renames a step":
        return [
          version(),
          version({
            pay: [reserve, undoable("bill", { does: "charge", ...this.#limitsOf("charge") })],
          }),
        ];
      case "repeats a name after I/O":
        return [overRows(unmarked, notify), version({ end: loop(list(...ROWS), notify) })];
      case "overlaps calls after I/O":
        return [version({ start: [parts.start, IO] }), version()];
      case "has children without keys":
        return [
          overRows(unmarked, mail("{item}")),
          overRows(unmarked, mail("{item}", { key: "{item}" })),
        ];
      case "inserts an undo":
        return [version(), version({ extra: undoable("insure") })];
      case "rethrows a failure that it has seen": {
        const alerting = version({ pay: [reserve, attempt(charge, [harmless("alert"), RETHROW])] });
        return [alerting, alerting];
      }
      default:
        return [version(), version()];
    }
  }

  #reserve(): Program {
    if (this.#reservations.length === 1) return this.#act("reserve", { undo: UNDO });
    const body = [IO, undoable("reserve", { does: "reserve {item}" })];
    return each("stock", list("a", "b"), body, this.#pick([1, 2]));
  }

  /** Performs the action in one of its forms, sometimes after a sleep. */
  #act(action: string, declaration: { undo: Program } | { final: true }): Program {
    const limits = this.#limitsOf(action);
    const form = this.#pick(FORMS);
    const pause = (name: string): Program => (this.#random.chance(0.25) ? sleep(name, 50) : []);
    const before = pause(`before ${action}`);
    if (form === "step") return [before, step(action, { ...declaration, ...limits })];
    if (form === "nested step")
      return [before, step(action, { ...declaration, does: step(action, limits) })];
    const options = form === "child saga" ? { ...limits, undo: UNDO } : limits;
    this.#children[action] = [
      pause("queue"),
      set("receipt", step(action, options)),
      pause("confirmation"),
      value("{receipt}"),
    ];
    return [
      before,
      invoke(action, { ...declaration, ...(this.#random.chance(0.5) && { key: action }) }),
    ];
  }

  #limitsOf(action: string): { timeoutMs?: number; maxAttempts?: number } {
    const timesOut = this.#defect === "timeout" && action === this.#victim;
    return timesOut ? { timeoutMs: STEP_TIMEOUT_MS, maxAttempts: 1 } : {};
  }

  #disturbances(trade: readonly string[], deploys: boolean): Order["disturbances"] {
    const places = [...trade, "ask", "check", "undo charge"].filter(
      (one) => !this.#isDefective(one),
    );
    const scripts = [[CANCEL], [CANCEL], [kill()], [kill(CANCEL)]];
    const chosen = this.#random.shuffled(places).slice(0, this.#random.below(3) + Number(deploys));
    return Object.fromEntries(
      chosen.map((action, index) => [
        action,
        deploys && index === 0 ? this.#pick([[DEPLOY], [kill(DEPLOY)]]) : this.#pick(scripts),
      ]),
    );
  }

  /** No step loses the response to its last attempt. Its error would not show that it has taken effect. */
  #faults(trade: readonly string[], disturbed: readonly string[]): Faults {
    const faults: Record<string, Fault[]> = {};
    for (const action of [
      ...trade,
      ...trade.map((one) => `undo ${one}`),
      "ask",
      "check",
      "mail receipt",
    ])
      faults[action] = [
        ...(disturbed.includes(action) ? [this.#pick(["hold", "stall"] as const)] : []),
        ...(this.#random.chance(0.25) ? [this.#pick(["lose", "lose", "refuse"] as const)] : []),
      ];
    if (this.#defect === "none") return faults;
    if (this.#defect === "failed undo")
      faults["undo charge"] = this.#pick<Fault[]>([["decline"], thrice("lose")]);
    faults[this.#victim] = {
      decline: ["decline"],
      "failed undo": ["decline"],
      outage: thrice("refuse"),
      timeout: [this.#pick(["hold", "stall"])],
    }[this.#defect] as Fault[];
    return faults;
  }

  #isDefective(action: string): boolean {
    if (action === "undo charge") return this.#defect === "failed undo";
    return this.#defect !== "none" && action === this.#victim;
  }

  /** Those of rule 7 that the order's faults can cause. */
  #allowedStops(): RegExp[] {
    const defect = this.#defect;
    return [
      // A kill can interrupt a try before the outage.
      ...(defect === "timeout" || defect === "outage" ? [/may have taken effect/] : []),
      ...(defect === "timeout" || defect === "failed undo" ? [/undo:.* has failed/] : []),
      ...(this.#isShipmentFinal ? [/is final/] : []),
    ];
  }

  #pick<const T>(options: readonly T[]): T {
    return this.#random.pick(options) as T;
  }
}

/** Every third seed breaks a rule, each in turn. */
export function generateOrder(seed: number, sdk: Sdk): Order {
  const breaches = BREACHES.filter(
    (one) => sdk !== "python-blocking" || !one.startsWith("overlaps"),
  );
  const breach = seed % 3 === 0 ? breaches[(seed / 3) % breaches.length] : undefined;
  return new Generator(seed, sdk, breach).generate();
}
