// One case of the workflow table in one SDK: its task, the services that it calls, and their faults.
import type { TaskJson } from "../../../../src/contract/resources/task.js";
import type { MeshHttp } from "../../../support/mesh-http.js";
import { waitFor } from "../../../support/wait-for.js";

export interface Case {
  readonly program: string;
  /** The duration of the program's sleeps and timeouts. */
  readonly waitMs?: number;
  readonly backoffMs?: number;
  /** Each entry fails one call of that action. */
  readonly failures?: readonly string[];
  /** The worker is killed during the first call of this action. */
  readonly killAt?: string;
  /** What happens elsewhere during a successful call of an action. */
  readonly during?: Readonly<Record<string, (run: Run) => Promise<void>>>;
  /** What users and operators do after the submission. */
  readonly drive?: (run: Run) => Promise<void>;
  /** Every call of the task in order, including those that fail. */
  readonly calls: readonly string[];
  /** Every call of its children, sorted. */
  readonly mails?: readonly string[];
  /** The error with which the task dies. Without one, it completes. */
  readonly error?: RegExp;
  readonly isCancelled?: boolean;
}

const isFinished = ({ status }: TaskJson) => ["completed", "dead", "cancelled"].includes(status);

export class Run {
  readonly calls: string[] = [];
  readonly mails: string[] = [];
  readonly responses = new Map([
    ["unsent", "a b c"],
    ["list", "a b c"],
    ["charge", "payment"],
    ["lookup", "typo"],
    ["think question", "search"],
    ["search", "link"],
    ["think link", "fetch"],
    ["fetch", "page"],
    ["think page", "done"],
  ]);
  readonly #failures: string[];
  #killAt: string | undefined;

  /** @param requestKill resolves once the worker has been killed and replaced by the new release */
  constructor(
    readonly http: MeshHttp,
    readonly id: Promise<string>,
    readonly spec: Case,
    readonly requestKill: () => Promise<void>,
  ) {
    this.#failures = [...(spec.failures ?? [])];
    this.#killAt = spec.killAt;
  }

  async serve(callerId: string, action: string): Promise<string> {
    // The query runs outside steps, so any number of replays may repeat it.
    if (action !== "unsent") (action.startsWith("mail ") ? this.mails : this.calls).push(action);
    if (action === this.#killAt) {
      this.#killAt = undefined;
      await this.deploy(callerId);
      throw new Error("the caller was killed");
    }
    if (this.#failures.includes(action)) {
      this.#failures.splice(this.#failures.indexOf(action), 1);
      throw new Error(`${action} is unavailable`);
    }
    if (action.startsWith("mark ")) {
      const rows = this.responses.get("unsent")?.split(" ") ?? [];
      this.responses.set("unsent", rows.filter((row) => action !== `mark ${row}`).join(" "));
    }
    await this.spec.during?.[action]?.(this);
    return this.responses.get(action) ?? "";
  }

  /** Replaces the worker once no task except `heldId` can be interrupted. */
  async deploy(heldId?: string): Promise<void> {
    if (heldId !== (await this.id))
      await this.#until("is idle", (task) => isFinished(task) || task.status === "scheduled");
    await this.#childrenFinished(heldId);
    await this.requestKill();
  }

  async suspended(): Promise<void> {
    await this.#until("waits for an event", (task) => (task.suspension?.events.length ?? 0) > 0);
  }

  async finished(): Promise<TaskJson> {
    const task = await this.#until("finishes", isFinished, "?wait=20s");
    await this.#childrenFinished();
    return task;
  }

  /** Sends each value as an event whose ID is that value. */
  async say(...texts: readonly string[]): Promise<void> {
    for (const text of texts) await this.#post(`events/message?eventId=${text}`, text);
  }

  async cancel(): Promise<void> {
    await this.http.expectOk("DELETE", `/tasks/${await this.id}`);
  }

  approve(): Promise<void> {
    return this.#post("events/approval", "yes");
  }

  /** Waits until the task is dead, and retries it. */
  async retry(query = ""): Promise<void> {
    await this.finished();
    this.calls.push("(retry)");
    await this.#post(`retry${query}`);
  }

  async #post(route: string, body?: string): Promise<void> {
    await this.http.expectOk("POST", `/tasks/${await this.id}/${route}`, JSON.stringify(body));
  }

  #until(what: string, holds: (task: TaskJson) => boolean, query = ""): Promise<TaskJson> {
    return waitFor(
      `the task ${what}`,
      async () => {
        const task = await this.http.expectOk<TaskJson>("GET", `/tasks/${await this.id}${query}`);
        return holds(task) && task;
      },
      120_000,
    );
  }

  async #childrenFinished(exceptId?: string): Promise<void> {
    const route = `/tasks?parent=${await this.id}`;
    const { tasks } = await this.http.expectOk<{ tasks: TaskJson[] }>("GET", route);
    for (const child of tasks) {
      if (child.id !== exceptId && !isFinished(child)) await this.http.waitUntilFinished(child.id);
    }
  }
}
