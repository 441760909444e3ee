// Has a release leave the workflows of histories.mjs and histories.py unfinished, and finishes them on this build.
import { cpSync, readFileSync, writeFileSync } from "node:fs";
import path from "node:path";
import { expect } from "vitest";
import { packageRoot } from "../../support/built-cli.js";
import { waitFor } from "../../support/wait-for.js";
import { type MixedMesh, WAIT_TIMEOUT_MS } from "./mixed-mesh.js";
import { buildRelease, installReleasedPython, type Release } from "./releases.js";

/** A request to make, a status to wait for, or the number of effects to wait for. */
type Action = `/${string}` | "cancel" | "scheduled" | "dead" | number;

interface Case {
  readonly before: readonly Action[];
  /** Made while no worker runs. */
  readonly after?: readonly Action[];
  /** All of them, in order. Each has a letter for its idempotency key, and a "+" if this build ran it. */
  readonly effects: string;
  readonly task: object;
  readonly sinceFormat?: number;
}

const ROLLED_BACK = {
  status: "dead",
  error: { message: "ship failed" },
  rollback: { state: "finished" },
};
const CANCELLED = { status: "cancelled", rollback: { state: "finished" } };

const CASES: Readonly<Record<string, Case>> = {
  interrupted_step: { before: [1], effects: "charge:a +charge:a", task: { result: "current" } },
  interrupted_nested_step: {
    before: [2],
    effects: "first:a second:b +second:b",
    task: { result: ["released", "current"] },
    sinceFormat: 6,
  },
  cancelled_in_step: {
    before: [1],
    after: ["cancel"],
    effects: "charge:a +charge:a +refund:b",
    task: CANCELLED,
  },
  interrupted_undo: {
    before: [5],
    effects: "reserve:a charge:b ship:c refund:d release:e +release:e",
    task: ROLLED_BACK,
  },
  failed_undo: {
    before: ["dead"],
    after: ["/retry"],
    effects: "charge:a ship:b refund:c +refund:c",
    task: ROLLED_BACK,
  },
  rolled_back: {
    before: ["dead"],
    after: ["/retry"],
    effects: "charge:a ship:b refund:c +charge:d +ship:b",
    task: { result: ["current", "current"] },
  },
  second_generation: {
    before: ["dead", "/retry", 4],
    effects: "charge:a ship:b refund:c charge:d +charge:d +ship:b",
    task: { result: ["current", "current"] },
  },
  second_rollback: {
    before: ["dead", "/retry", 6],
    effects: "charge:a ship:b refund:c charge:d ship:b refund:e +refund:e",
    task: ROLLED_BACK,
  },
  from_step: {
    before: ["dead", "/retry?fromStep=charge", 4],
    effects: "load:a charge:b ship:c charge:d +charge:d +ship:e",
    task: { result: ["released", "current", "current"] },
    sinceFormat: 6,
  },
  dead_step: {
    before: ["dead"],
    after: ["/retry"],
    effects: "load:a ship:b ship:b +ship:b +ship:b",
    task: { result: ["released", "current"] },
    sinceFormat: 6,
  },
  cancelled_after_waits: {
    before: ["/events/early", 2, "scheduled"],
    after: ["cancel"],
    effects: "charge:a notify:b +refund:c",
    task: CANCELLED,
  },
  cancelled_invoke: {
    before: [1, "scheduled"],
    after: ["cancel"],
    effects: "charge:a +refund:b",
    task: { ...CANCELLED, children: { total: 1, cancelled: 1 } },
    // Format 7 has named the child only in the suspension, which the loss of its worker can end.
    sinceFormat: 8,
  },
  failed_invoke: {
    before: [1, "scheduled"],
    effects: "apologize:a",
    task: { result: ["dead", "released"], children: { total: 1 } },
  },
  replaced_child: {
    before: ["dead", "/retry", 3, "scheduled"],
    effects: "ship:a unbook:b ship:a",
    task: { result: ["released", "released"], children: { total: 2 } },
    sinceFormat: 8,
  },
  failed_children: {
    before: [1, "scheduled"],
    effects: "report:a",
    task: { result: [1, ["completed", "dead"]], children: { total: 2 } },
    sinceFormat: 6,
  },
  patches: { before: [1, "scheduled"], effects: "load:a", task: { result: [true, false] } },
  message_loop: {
    before: [1, "scheduled", "/events/message?eventId=1", 2, "scheduled"],
    after: ["/events/message?eventId=2"],
    effects: "handle:a handle:b +handle:c",
    task: { result: ["idle", 1, 2] },
    sinceFormat: 6,
  },
};
/** The first formats with workflows, with undos, and with idempotency keys for steps. */
export const SINCE = { workflows: 6, undos: 7, keys: 8 };
const EFFECTS_FILE = "effects.jsonl";

export interface History extends Case {
  readonly type: string;
  readonly name: string;
  readonly id: string;
}

/** Kills the release's workers afterwards. Requires a paused queue named "paused". */
export async function recordHistories(mesh: MixedMesh, release: Release): Promise<History[]> {
  const cases = Object.entries(CASES).filter(
    ([, { sinceFormat = SINCE.undos }]) => sinceFormat <= release.formatVersion,
  );
  const record = async (type: string, name: string, one: Case): Promise<History> => {
    const task = { type, data: { name }, maxAttempts: 1, idempotencyKey: `${type}-${name}` };
    const { id } = await waitFor(
      `${type} has a worker`,
      () => mesh.http.submit(task),
      WAIT_TIMEOUT_MS,
    );
    const history = { ...one, type, name, id };
    await perform(mesh, history, one.before);
    return history;
  };
  writeFileSync(path.join(mesh.folder, EFFECTS_FILE), "");
  const [build, python] = [await buildRelease(release), await installReleasedPython(release)];
  const exited = startWorkers(mesh, "released", build, python);
  const recording = ["typescript_history", "python_history"].flatMap((type) =>
    cases.map((one) => record(type, ...one)),
  );
  const histories = await Promise.race([exited, Promise.all(recording)]);
  for (const name of ["typescript histories", "python histories"]) await mesh.stop(name, "SIGKILL");
  return histories;
}

/** Reports every history that fails. */
export async function expectHistoriesToFinish(
  mesh: MixedMesh,
  histories: readonly History[],
  { formatVersion }: Release,
  python: string,
): Promise<void> {
  for (const history of histories) {
    const { after = [], task } = history;
    await perform(mesh, history, "result" in task ? [...after, "/events/upgraded"] : after);
  }
  const exited = startWorkers(mesh, "current", packageRoot, python);
  const withKeys = (effects: string): string =>
    formatVersion < SINCE.keys ? effects.replace(/:./g, "") : effects;
  const checks = histories.map(async ({ type, name, id, task, effects }) => {
    const finished = await mesh.http.waitUntilFinished(id).catch(() => mesh.http.task(id));
    expect.soft(finished, `${type} ${name}: ${JSON.stringify(finished.error)}`).toMatchObject(task);
    expect.soft(withKeys(effectsOf(mesh, id).join(" ")), `${type} ${name}`).toBe(withKeys(effects));
  });
  await Promise.race([exited, Promise.all(checks)]);
}

async function perform(
  mesh: MixedMesh,
  { type, name, id }: History,
  actions: readonly Action[],
): Promise<void> {
  for (const action of actions) {
    if (action === "cancel") {
      await mesh.http.expectOk("DELETE", `/tasks/${id}`);
      continue;
    }
    if (typeof action === "string" && action.startsWith("/")) {
      const event = action.startsWith("/events")
        ? (/eventId=(.+)/.exec(action)?.[1] ?? {})
        : undefined;
      await mesh.http.expectOk("POST", `/tasks/${id}${action}`, event);
      continue;
    }
    const isReached = async (): Promise<boolean> => {
      const [{ status, error }, effects] = [await mesh.http.task(id), effectsOf(mesh, id)];
      if (typeof action === "number" ? effects.length >= action : status === action) return true;
      throw new Error(
        `it is ${status} after ${effects.join(" ")}, with the error ${JSON.stringify(error)}`,
      );
    };
    await waitFor(`${type} ${name} reaches ${action}`, isReached);
  }
}

/** In the notation of `Case.effects`. */
function effectsOf({ folder }: MixedMesh, id: string): string[] {
  const lines = readFileSync(path.join(folder, EFFECTS_FILE), "utf8").split("\n").slice(0, -1);
  const effects = lines.map((line) => JSON.parse(line) as string[]).filter(([task]) => task === id);
  const keys = [...new Set(effects.map(([, , , key]) => key))];
  return effects.map(
    ([, name, build, key]) =>
      `${build === "current" ? "+" : ""}${name}:${"abcdefgh"[keys.indexOf(key)]}`,
  );
}

/** Rejects when a worker exits. */
async function startWorkers(
  mesh: MixedMesh,
  name: string,
  build: string,
  python: string,
): Promise<never> {
  cpSync(new URL("histories.py", import.meta.url), path.join(mesh.folder, "histories.py"));
  const env = { TASKMESH_NODES: mesh.addresses.join(), BUILD: name };
  const args = ["-m", "taskmesh", "worker", "-A", "histories", "--concurrency", "50"];
  const { stderr } = await Promise.race([
    mesh.startProgram("typescript histories", build, "histories.mjs", [name]).end,
    mesh.start("python histories", python, args, env).end,
  ]);
  throw new Error(`a worker exited: ${stderr}`);
}
