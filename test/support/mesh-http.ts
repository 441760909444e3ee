// An HTTP client of the gateway, for tests.
import { setTimeout as sleep } from "node:timers/promises";
import type { Fetch } from "../../src/security/tls/gateway-fetch.js";

export interface TaskView {
  readonly id: string;
  readonly type: string;
  readonly data: unknown;
  readonly queue: string;
  readonly priority: number;
  readonly status: string;
  readonly attempts: number;
  readonly workerId: string | null;
  readonly fence: number | null;
  readonly result: unknown;
  readonly error: { readonly name: string; readonly message: string } | null;
  readonly progress: number | null;
  readonly createdAt: string;
  readonly startedAt: string | null;
  readonly finishedAt: string | null;
  readonly deadlineAt: string | null;
  readonly uniqueKey: string | null;
  readonly parent: string | null;
  readonly metadata: Readonly<Record<string, string>>;
  readonly waitsFor: readonly string[];
  readonly history: readonly {
    readonly attempt: number;
    readonly workerId: string;
    readonly fence: number;
    readonly outcome: string;
    readonly startedAt: string | null;
    readonly finishedAt: string | null;
  }[];
}

/** The response to a submission. */
export interface SubmittedView extends TaskView {
  readonly durability: { readonly level: string; readonly index: number };
}

export interface WorkerView {
  readonly id: string;
  readonly address: string;
  readonly role: string;
  readonly state: string;
  readonly pid: number;
  readonly concurrency: number;
  readonly running: number;
  readonly completed: number;
  readonly stalls: number;
  readonly longestStallMs: number;
  readonly lastSeen: string;
  readonly reachability: string;
  readonly attachedBy: string | null;
  readonly heldTypes: readonly string[];
  readonly handlerTrouble: string | null;
  readonly blockingTypes: readonly {
    readonly type: string;
    readonly count: number;
    readonly longestMs: number;
  }[];
}

export interface ProblemView {
  readonly status: number;
  readonly code: string;
  readonly detail: string;
  readonly field?: string;
}

export interface Counts {
  readonly scheduled: number;
  readonly pending: number;
  readonly running: number;
  readonly completed: number;
  readonly dead: number;
  readonly cancelled: number;
}

export interface ClusterView {
  readonly term: number;
  readonly meshId: string;
  readonly leader: { readonly id: string; readonly address: string; readonly term: number } | null;
  readonly mesh: string;
  readonly version: number;
  readonly commitIndex: number;
  readonly redisAppliedIndex: number;
  readonly members: readonly {
    readonly id: string;
    readonly role: string;
    readonly address: string;
    readonly voter: boolean;
    readonly matchIndex: number;
  }[];
  readonly counts: Counts | null;
  readonly redis: { readonly connected: boolean };
}

export interface HealthView {
  readonly status: string;
  readonly reasons: readonly string[];
  readonly leader: { readonly id: string } | null;
  readonly workers: { readonly total: number; readonly active: number };
  readonly findings: readonly {
    readonly node: string | null;
    readonly part: string;
    readonly message: string;
  }[];
  readonly readiness: { readonly ready: boolean };
}

export interface BatchView {
  readonly results: readonly { readonly task?: TaskView; readonly error?: ProblemView }[];
}

export interface HttpResponse<T> {
  readonly status: number;
  readonly headers: Headers;
  readonly body: T;
}

const TIMEOUT_MS = 30_000;
/** How long a mesh may be without a leader. */
const ELECTION_TIMEOUT_MS = 15_000;

export class MeshHttp {
  readonly #fetch: Fetch | Promise<Fetch>;

  /** @param fetchFunction the fetch to use, for example if the gateway has TLS */
  constructor(
    readonly url: string,
    fetchFunction: Fetch | Promise<Fetch> = fetch,
  ) {
    this.#fetch = fetchFunction;
  }

  /** Makes one call and returns the response for any status. The body's type is not checked. */
  async call<T>(
    method: string,
    path: string,
    body?: unknown,
    headers: Readonly<Record<string, string>> = {},
  ): Promise<HttpResponse<T>> {
    const fetchFunction = await this.#fetch;
    const response = await fetchFunction(this.url + path, {
      method,
      signal: AbortSignal.timeout(TIMEOUT_MS),
      headers: body === undefined ? headers : { "content-type": "application/json", ...headers },
      ...(body === undefined
        ? {}
        : { body: typeof body === "string" ? body : JSON.stringify(body) }),
    });
    const text = await response.text();
    const parsed: unknown = text === "" ? undefined : JSON.parse(text);
    return { status: response.status, headers: response.headers, body: parsed as T };
  }

  /** Returns the body of a 200 or 201 response, and throws otherwise. */
  async expectOk<T>(method: string, path: string, body?: unknown): Promise<T> {
    const untilMs = Date.now() + ELECTION_TIMEOUT_MS;
    for (;;) {
      const response = await this.call<T>(method, path, body);
      if (response.status === 200 || response.status === 201) return response.body;
      const text = JSON.stringify(response.body);
      // Retry as a client would, because a busy machine causes elections. The request was not accepted, or is idempotent.
      const codes =
        method === "PUT" ? /"code":"(no_leader|outcome_unknown)"/ : /"code":"no_leader"/;
      const isElecting = response.status === 503 && codes.test(text);
      if (!isElecting || Date.now() > untilMs) {
        throw new Error(`${method} ${path}: ${response.status} ${text}`);
      }
      await sleep(100);
    }
  }

  submit(task: Readonly<Record<string, unknown>>): Promise<TaskView> {
    return this.expectOk("POST", "/tasks", task);
  }

  task(id: string): Promise<TaskView> {
    return this.expectOk("GET", `/tasks/${id}`);
  }

  /** Waits for the task to finish. Only the test's own timeout limits the wait. */
  async waitUntilFinished(id: string): Promise<TaskView> {
    for (;;) {
      const { status, body, headers } = await this.call<TaskView>("GET", `/tasks/${id}?wait=20s`);
      // Retry as a client would, because Redis or the mesh may lag for longer than one call waits.
      const isTransient = status === 503 && headers.has("retry-after");
      if (status !== 200 && !isTransient) {
        throw new Error(`GET /tasks/${id}: ${status} ${JSON.stringify(body)}`);
      }
      if (status === 200 && body.finishedAt !== null) return body;
    }
  }

  async workers(): Promise<readonly WorkerView[]> {
    return (await this.expectOk<{ workers: WorkerView[] }>("GET", "/workers")).workers;
  }

  cluster(): Promise<ClusterView> {
    return this.expectOk("GET", "/cluster");
  }

  async supportsVersion(version: number): Promise<boolean> {
    return (await this.cluster()).version >= version;
  }

  /** Returns task counts by state. Throws while Redis cannot provide them. */
  async counts(): Promise<Counts> {
    const { counts } = await this.cluster();
    if (counts === null) throw new Error("there are no counts");
    return counts;
  }

  /** Every task of a queue, newest first. */
  async tasksOf(queue: string, status?: string): Promise<TaskView[]> {
    const found: TaskView[] = [];
    let cursor: string | null = "";
    while (cursor !== null) {
      const query = new URLSearchParams({ queue, limit: "1000" });
      if (status !== undefined) query.set("status", status);
      if (cursor !== "") query.set("cursor", cursor);
      const page: { readonly tasks: TaskView[]; readonly nextCursor: string | null } =
        await this.expectOk("GET", `/tasks?${query.toString()}`);
      found.push(...page.tasks);
      cursor = page.nextCursor;
    }
    return found;
  }
}
