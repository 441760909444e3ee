// Writes the audit entries of one gRPC call. A stream that carries calls gets entries for each of them, and a call
// whose items succeed or fail separately gets one for each outcome.
import { status } from "@grpc/grpc-js";
import { DEFAULT_QUEUE } from "../../../contract/input/identifiers.js";
import {
  type RequestOf,
  type ResponseOf,
  SERVICES,
  type UnaryName,
} from "../../../contract/operations.js";
import type { Problem } from "../../../gen/mesh/v1/task_service.js";
import type { StreamedRequest, StreamedResponse } from "../../../rpc/transport/call-stream.js";
import { statusOf } from "../../../rpc/transport/status.js";
import type { AuditedCall, AuditLog } from "../../../security/access/audit-log.js";
import { CARRIED_PATHS } from "./carried-calls.js";

/** How to read the items of a call. */
interface Items<Request, Response> {
  /** The queue, task or name that each item refers to. */
  targets(request: Request): readonly string[];
  /** The rejected items, at their positions. */
  problems(response: Response): readonly (Problem | undefined)[];
}

type ItemsOf<Name extends UnaryName> = Items<RequestOf<Name>, ResponseOf<Name>>;

const SINGLE_ITEM: Items<unknown, unknown> = {
  targets: (request) => {
    const fields = ["id", "name", "to"].map((key): unknown => Reflect.get(Object(request), key));
    return [
      fields.find((value): value is string => typeof value === "string" && value !== "") ?? "",
    ];
  },
  problems: () => [],
};

const ITEMS_BY_PATH: Readonly<Record<string, Items<unknown, unknown>>> = {
  [SERVICES.tasks.submitTask.path]: {
    targets: ({ id, queue }) => [id || queue || DEFAULT_QUEUE],
    problems: () => [],
  } satisfies ItemsOf<"submitTask">,
  [SERVICES.tasks.submitTasks.path]: {
    targets: ({ items }) => items.map(({ queue }) => queue || DEFAULT_QUEUE),
    problems: ({ results }) =>
      results.map(({ outcome }) => (outcome?.$case === "refused" ? outcome.value : undefined)),
  } satisfies ItemsOf<"submitTasks">,
  [SERVICES.tasks.recordSteps.path]: {
    targets: ({ steps }) => steps.map(({ taskId }) => taskId),
    problems: ({ rejected }) => {
      const problems: (Problem | undefined)[] = [];
      for (const { position, problem } of rejected) problems[position] = problem;
      return problems;
    },
  } satisfies ItemsOf<"recordSteps">,
  [SERVICES.queues.transact.path]: {
    targets: ({ transactions }) => transactions.map(({ queue }) => queue),
    problems: ({ results }) => results.map(({ rejected }) => rejected),
  } satisfies ItemsOf<"transact">,
  [SERVICES.cluster.addToken.path]: {
    targets: ({ token }) => [token?.name ?? ""],
    problems: () => [],
  } satisfies ItemsOf<"addToken">,
};

export class CallAudit {
  readonly #write: (target: string, outcome: string) => void;
  readonly #items: Items<unknown, unknown>;
  readonly #isCarrier: boolean;
  /** A worker stores live output up to 100 times a second, which would soon displace every other record. */
  readonly #isOutput: boolean;
  /** The carried calls that have no response yet. A caller may repeat an ID. */
  readonly #carried: { readonly id: number; readonly targets: readonly string[] }[] = [];
  #targets: readonly string[] | undefined;
  #problems: readonly (Problem | undefined)[] = [];

  constructor(log: AuditLog, path: string, { who, from }: Pick<AuditedCall, "who" | "from">) {
    const callPath = CARRIED_PATHS.get(path) ?? path;
    const call = callPath.slice(1);
    this.#items = ITEMS_BY_PATH[callPath] ?? SINGLE_ITEM;
    this.#isCarrier = CARRIED_PATHS.has(path);
    this.#isOutput = path === SERVICES.streams.appendChunks.path;
    this.#write = (target, outcome) => log.write({ who, call, target, from, outcome });
  }

  onRequest(message: unknown): void {
    if (this.#isCarrier) {
      const { id, request } = message as StreamedRequest<unknown>;
      this.#carried.push({
        id,
        targets: request === undefined ? [] : this.#items.targets(request),
      });
    } else {
      this.#targets ??= this.#items.targets(message);
    }
  }

  onResponse(message: unknown): void {
    if (!this.#isCarrier) {
      this.#problems = this.#items.problems(message);
      return;
    }
    const { id, outcome } = message as StreamedResponse<unknown>;
    // A heartbeat.
    if (outcome === undefined) return;
    const at = this.#carried.findIndex((one) => one.id === id);
    const targets = this.#carried.splice(at, 1)[0]?.targets ?? [];
    if (outcome.$case === "problem") this.#writeEntries(targets, statusOf(outcome.value).code, []);
    else this.#writeEntries(targets, status.OK, this.#items.problems(outcome.value));
  }

  onStatus(code: status): void {
    if ((this.#isCarrier || this.#isOutput) && code === status.OK) return;
    this.#writeEntries(this.#targets ?? [], code, this.#problems);
  }

  /** @param code the outcome of the items that have no problem of their own */
  #writeEntries(
    targets: readonly string[],
    code: status,
    problems: readonly (Problem | undefined)[],
  ): void {
    if (targets.length === 0) this.#write("", status[code]);
    const targetsByCode = new Map<status, Set<string>>();
    for (const [position, target] of targets.entries()) {
      const problem = problems[position];
      const itemCode = problem === undefined ? code : statusOf(problem).code;
      targetsByCode.set(itemCode, (targetsByCode.get(itemCode) ?? new Set()).add(target));
    }
    for (const [itemCode, distinct] of targetsByCode)
      this.#write([...distinct].join(), status[itemCode]);
  }
}
