// Runs all cases on one SDK's worker, which is killed once, when every case has finished or waits for that.
// A program calls a service by sending the line `[case, task ID, action]`, and gets `{value}` or `{error}`.
import { type ChildProcess, spawn } from "node:child_process";
import { EventEmitter, once } from "node:events";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { createInterface } from "node:readline";
import { plainEnvironment } from "../../../support/built-cli.js";
import type { MeshProcess } from "../../../support/mesh-process.js";
import { waitFor } from "../../../support/wait-for.js";
import { type Case, Run } from "./run.js";

export class Deployment {
  /** How each case ended, by its name. These never reject. */
  readonly outcomes = new Map<string, Promise<object>>();
  readonly #runs = new Map<string, Run>();
  readonly #busy = new Set<string>();
  readonly #events = new EventEmitter();
  readonly #replaced = once(this.#events, "replaced");
  readonly #services = createServer((socket) => this.#accept(socket));
  #worker: ChildProcess | undefined;
  #stderr = "";

  constructor(
    readonly mesh: MeshProcess,
    readonly sdk: string,
    readonly command: readonly string[],
  ) {}

  /** Resolves once every case is submitted. */
  async start(cases: readonly (readonly [string, Case])[]): Promise<void> {
    await once(this.#services.listen(0, "127.0.0.1"), "listening");
    const worker = this.#spawn("old");
    await waitFor(
      "the worker connects or exits",
      async () =>
        worker.exitCode !== null ||
        (await this.mesh.http.workers()).some(({ pid }) => pid === worker.pid),
    );
    if (worker.exitCode !== null) throw new Error(`the worker exited: ${this.#stderr}`);
    for (const [name, spec] of cases) this.outcomes.set(name, this.#run(name, spec));
    await Promise.allSettled(Array.from(this.#runs.values(), ({ id }) => id));
  }

  close(): void {
    this.#busy.clear();
    this.#worker?.removeAllListeners("exit").kill("SIGKILL");
    this.#services.close();
  }

  async #run(name: string, spec: Case): Promise<object> {
    const { http } = this.mesh;
    const submitted = http.submit({
      type: `${this.sdk}.${spec.program}`,
      data: { run: name, wait_ms: spec.waitMs },
      backoff: { type: "fixed", delayMs: spec.backoffMs ?? 10 },
    });
    const run = new Run(
      http,
      submitted.then(({ id }) => id),
      spec,
      async () => {
        this.#markIdle(name);
        await this.#replaced;
      },
    );
    this.#runs.set(name, run);
    this.#busy.add(name);
    try {
      await submitted;
      await spec.drive?.(run);
      const { status, error } = await run.finished();
      return { status, error: error?.message, calls: run.calls, mails: run.mails.toSorted() };
    } catch (error) {
      return { error, calls: run.calls, mails: run.mails };
    } finally {
      this.#markIdle(name);
    }
  }

  #markIdle(name: string): void {
    if (!this.#busy.delete(name) || this.#busy.size > 0) return;
    this.#worker?.once("exit", () => {
      this.#spawn("new");
      this.#events.emit("replaced");
    });
    this.#worker?.kill("SIGKILL");
  }

  #spawn(release: "old" | "new"): ChildProcess {
    const [program = "", ...args] = this.command;
    const { port } = this.#services.address() as AddressInfo;
    args.push(`127.0.0.1:${String(this.mesh.ports[1])}`, String(port), this.sdk, release);
    this.#worker = spawn(program, args, {
      cwd: import.meta.dirname,
      env: plainEnvironment(),
      stdio: ["ignore", "ignore", "pipe"],
    });
    this.#worker.stderr?.on("data", (chunk: Buffer) => (this.#stderr += chunk.toString()));
    return this.#worker;
  }

  #accept(socket: Socket): void {
    const lines = createInterface(socket);
    // The kill resets the connections of held calls.
    for (const source of [socket, lines] as EventEmitter[])
      source.on("error", () => socket.destroy());
    lines.once("line", (line) => {
      // Another test's gRPC client can still be connecting to a server that had this port before.
      if (!line.startsWith("[")) return void socket.destroy();
      const [name, taskId, action] = JSON.parse(line) as [string, string, string];
      this.#runs
        .get(name)
        ?.serve(taskId, action)
        .then(
          (value) => socket.end(JSON.stringify({ value })),
          (error: unknown) => socket.end(JSON.stringify({ error: String(error) })),
        );
    });
  }
}
