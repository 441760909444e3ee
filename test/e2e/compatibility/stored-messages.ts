// Celery messages of an application without `global_keyprefix`, and of one with it. Format 5 ignored that option.
import { cpSync } from "node:fs";
import path from "node:path";
import { expect } from "vitest";
import type { MixedMesh, StartedProcess } from "./mixed-mesh.js";
import { installCelery, installReleasedPython, type Release } from "./releases.js";

export interface CeleryApplication {
  readonly PREFIX: string;
  readonly QUEUE: string;
}

export const APPLICATIONS: readonly CeleryApplication[] = [
  { PREFIX: "", QUEUE: "celery" },
  { PREFIX: "shop-", QUEUE: "orders" },
];
const DAY_S = 86_400;

export interface StoredMessage {
  /** The queue in the mesh. */
  readonly queue: string;
  readonly taskId: string;
  /** The task's argument. */
  readonly text: string;
}

function startPython(
  mesh: MixedMesh,
  application: CeleryApplication,
  python: string,
  args: readonly string[],
  env = {},
): StartedProcess {
  cpSync(new URL("messages.py", import.meta.url), path.join(mesh.folder, "messages.py"));
  const variables = { TASKMESH_NODES: mesh.addresses.join(), ...application, ...env };
  return mesh.start(`celery ${application.QUEUE}`, python, args, variables);
}

export async function writeMessages(
  mesh: MixedMesh,
  release: Release,
  name: string,
): Promise<StoredMessage[]> {
  const python = await installReleasedPython(release);
  const env = { PYTHONPATH: await installCelery() };
  const stored: StoredMessage[] = [];
  for (const application of APPLICATIONS) {
    const { PREFIX, QUEUE } = application;
    const textOf = (kind: string): string => `${QUEUE} ${name} ${kind}`;
    const messages = [
      { args: [textOf("low")], priority: 9 },
      { args: [textOf("plain")], then: textOf("linked") },
      { args: [textOf("due")], countdown: 0.1 },
      { args: [textOf("tomorrow")], countdown: DAY_S },
    ];
    const args = ["messages.py", JSON.stringify(messages)];
    const { code, stderr } = await startPython(mesh, application, python, args, env).end;
    expect(code, stderr).toBe(0);
    const queue = release.formatVersion === 5 ? QUEUE : PREFIX + QUEUE;
    const tasks = (await mesh.http.tasksOf(queue)).slice(0, messages.length).reverse();
    expect(tasks).toHaveLength(messages.length);
    stored.push(
      ...tasks.map(({ id }, at) => ({ queue, taskId: id, text: messages[at]?.args[0] ?? "" })),
    );
  }
  return stored;
}

/** Each application's worker runs its own messages once, and none before its time. */
export async function expectMessagesToRun(
  mesh: MixedMesh,
  messages: readonly StoredMessage[],
  python: string,
): Promise<void> {
  const args = ["-m", "celery", "-A", "messages", "worker", "--pool", "solo", "--without-mingle"];
  const check = async (application: CeleryApplication): Promise<void> => {
    const worker = startPython(mesh, application, python, args);
    const ran = () => [...worker.stdout.matchAll(/^ran (.*)$/gm)].map(([, text = ""]) => text);
    const expected = messages
      .map(({ text }) => text)
      .filter((text) => text.startsWith(application.QUEUE) && !text.endsWith("tomorrow"))
      .flatMap((text) => (text.endsWith("plain") ? [text, text.replace("plain", "linked")] : text));
    await Promise.race([
      expect.poll(() => ran().sort(), { timeout: 60_000 }).toEqual(expected.sort()),
      worker.end.then(({ stderr }) => expect.fail(stderr)),
    ]);
  };
  await Promise.all(APPLICATIONS.map(check));
}
