// Suspends the handlers of handlers.mjs and handlers.py on a release, and continues them unchanged on this build.
import { cpSync } from "node:fs";
import path from "node:path";
import { expect } from "vitest";
import { packageRoot } from "../../support/built-cli.js";
import { waitFor } from "../../support/wait-for.js";
import { type MixedMesh, WAIT_TIMEOUT_MS } from "./mixed-mesh.js";
import { buildRelease, installReleasedPython, type Release } from "./releases.js";

interface Case {
  readonly name: string;
  /** Absent if the handler fails, and its steps are undone. */
  readonly outcome?: unknown;
  readonly children?: number;
  /** The first format whose release could replay it. */
  readonly sinceFormat?: number;
  /** The last format whose release could suspend it. */
  readonly untilFormat?: number;
  /** Stays in its first wait until the upgrade. The others reach the wait for the event "upgraded". */
  readonly isBlocked?: boolean;
}

const CASES: readonly Case[] = [
  { name: "child_after_error", outcome: "declined", children: 1 },
  { name: "fallback_step", outcome: ["declined", "released"] },
  { name: "retry_helper", outcome: [2, "released"] },
  { name: "timer_wins", outcome: ["timer", "released"], sinceFormat: 4 },
  { name: "sleep_wins", outcome: ["sleep", "released"] },
  { name: "event_wins", outcome: ["event", "released"] },
  { name: "open_race", outcome: ["event", "current"], isBlocked: true },
  { name: "pipelines", outcome: ["60 released", "0 released", "30 released"] },
  { name: "timestamped_children", outcome: "released", children: 3 },
  { name: "finished_children", outcome: [2, 3], children: 3 },
  { name: "unfinished_children", outcome: 2, children: 2, isBlocked: true },
];
const WORKFLOW_CASES: readonly Case[] = [
  ...CASES.filter(({ name }) =>
    ["fallback_step", "sleep_wins", "open_race", "pipelines"].includes(name),
  ),
  { name: "shared_names", outcome: ["60 released", "0 released", "30 released"] },
  {
    name: "open_invoke",
    outcome: ["released", "current"],
    children: 1,
    isBlocked: true,
    sinceFormat: 7,
  },
  { name: "rolls_back", sinceFormat: 7 },
  { name: "rolls_back_past_step", sinceFormat: 9 },
  { name: "final_step", outcome: ["released", "released"], sinceFormat: 9 },
  { name: "clock", outcome: true, sinceFormat: 9 },
  { name: "patch", outcome: "released", sinceFormat: 9 },
  { name: "step_backoff", outcome: "current", isBlocked: true, sinceFormat: 9 },
  {
    name: "open_list",
    outcome: ["a released current", "b released current", "c current current"],
    children: 3,
    isBlocked: true,
    sinceFormat: 9,
  },
].map((one) => ({ sinceFormat: 6, ...one }));
/** These handlers break a rule of this build, so they stop with this in their error. */
const STOPPED: Readonly<Record<string, string>> = {
  "typescript timer_wins": "cannot be converted",
  "typescript timestamped_children": "key",
};
const TYPES = {
  typescript: CASES.map((one) => (one.name === "timer_wins" ? { ...one, untilFormat: 8 } : one)),
  python: CASES,
  declared: WORKFLOW_CASES,
  python_declared: WORKFLOW_CASES.filter(({ name }) => name !== "shared_names"),
};

export interface SuspendedHandler extends Case {
  readonly type: string;
  readonly id: string;
}

/** Requires a paused queue named "paused". */
export async function suspendHandlers(
  mesh: MixedMesh,
  release: Release,
): Promise<SuspendedHandler[]> {
  const { http } = mesh;
  const suspend = async (type: string, one: Case): Promise<SuspendedHandler> => {
    const { name, isBlocked = false } = one;
    const task = { type, data: { name }, maxAttempts: 1, idempotencyKey: `${type}-${name}` };
    const { id } = await waitFor(`${type} has a worker`, () => http.submit(task), WAIT_TIMEOUT_MS);
    if (name === "event_wins") await http.expectOk("POST", `/tasks/${id}/events/early`, {});
    const events: unknown = expect.arrayContaining(isBlocked ? [] : ["upgraded"]);
    const isSuspended = async (): Promise<boolean> => {
      expect(await http.task(id)).toMatchObject({
        status: "scheduled",
        error: null,
        suspension: { events },
      });
      return true;
    };
    await waitFor(`${type} ${name} is suspended`, isSuspended, WAIT_TIMEOUT_MS);
    return { ...one, type, id };
  };
  const [build, python] = [await buildRelease(release), await installReleasedPython(release)];
  const suspendAll = async ([type, all]: [string, readonly Case[]]): Promise<
    SuspendedHandler[]
  > => {
    const cases = all.filter(
      ({ sinceFormat = 0, untilFormat = Infinity }) =>
        sinceFormat <= release.formatVersion && release.formatVersion <= untilFormat,
    );
    const suspended = [];
    for (const one of cases) suspended.push(await suspend(type, one));
    return suspended;
  };
  const exited = startWorkers(mesh, "released", build, python);
  return (await Promise.race([exited, Promise.all(Object.entries(TYPES).map(suspendAll))])).flat();
}

/** Requires that the paused queue was resumed. Reports every handler that fails. */
export async function expectHandlersToContinue(
  mesh: MixedMesh,
  handlers: readonly SuspendedHandler[],
  python: string,
): Promise<void> {
  const { http } = mesh;
  const exited = startWorkers(mesh, "current", packageRoot, python);
  const checks = handlers.map(async ({ type, name, id, outcome, children = 0 }) => {
    for (const event of ["late", "upgraded"])
      await http.expectOk("POST", `/tasks/${id}/events/${event}`, {});
    const task = await http.waitUntilFinished(id);
    const { tasks } = await http.expectOk<{ tasks: unknown[] }>("GET", `/tasks?parent=${id}`);
    const reason = STOPPED[`${type} ${name}`];
    if (reason !== undefined) {
      const error = { message: expect.stringContaining(reason) as unknown };
      expect
        .soft({ ...task, children: tasks.length }, `${type} ${name}`)
        .toMatchObject({ stopped: true, error, children });
      return;
    }
    const expected =
      outcome === undefined
        ? { status: "dead", error: { message: "out of stock" }, rollback: { state: "finished" } }
        : { result: { outcome, last: "current" }, error: null };
    expect
      .soft({ ...task, children: tasks.length }, `${type} ${name}: ${JSON.stringify(task.error)}`)
      .toMatchObject({ ...expected, children });
  });
  await Promise.race([exited, Promise.all(checks)]);
}

/** Rejects when a worker exits. */
async function startWorkers(
  mesh: MixedMesh,
  name: string,
  build: string,
  python: string,
): Promise<never> {
  cpSync(new URL("handlers.py", import.meta.url), path.join(mesh.folder, "handlers.py"));
  const env = { TASKMESH_NODES: mesh.addresses.join(), BUILD: name };
  const { stderr } = await Promise.race([
    mesh.startProgram("typescript", build, "handlers.mjs", [name]).end,
    mesh.start("python", python, ["-m", "taskmesh", "worker", "-A", "handlers"], env).end,
  ]);
  throw new Error(`a worker exited: ${stderr}`);
}
