// Tests the trace of a task whose node is killed, using a mesh of processes and an OTLP receiver.
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { afterAll, beforeAll, expect, test } from "vitest";
import type { TaskView } from "../../support/mesh-http.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { renderTree, OtlpReceiver, type ReceivedSpan } from "../../support/otlp-receiver.js";
import { waitFor } from "../../support/wait-for.js";

const handlers = fileURLToPath(new URL("../../support/traced-handlers.mjs", import.meta.url));
const CLIENT = { traceId: "0af7651916cd43dd8448eb211c80319c", spanId: "b7ad6b7169203331" };

let receiver: OtlpReceiver;
let mesh: MeshProcess;
const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-traced-"));

beforeAll(async () => {
  receiver = await OtlpReceiver.start();
  mesh = await MeshProcess.start({
    config: { worker: { handlers } },
    env: { ...receiver.environment, JOURNAL_FOLDER: folder },
  });
}, 120_000);
afterAll(async () => {
  await mesh.close();
  await receiver.close();
  rmSync(folder, { recursive: true, force: true });
});

/** Spans that belong to the same log entry may start in any order. */
const spansNamed = (name: string): ReceivedSpan[] =>
  receiver.of(CLIENT.traceId).filter((span) => span.name === name);

test("a task whose node is killed has one trace, with the lost attempt and the next", async () => {
  const traceparent = `00-${CLIENT.traceId}-${CLIENT.spanId}-01`;
  const task = { type: "charge-late" };
  const { body: submitted } = await mesh.http.call<TaskView>("POST", "/tasks", task, {
    traceparent,
  });
  const { id } = submitted;
  const lost = await waitFor("the task runs, and Redis shows it", async () => {
    const found = await mesh.http.task(id);
    return found.status === "running" && spansNamed("redis apply").length > 0 && found;
  });
  // Otherwise the next attempt would be the first run, which never returns.
  await waitFor("the handler has started", () => existsSync(path.join(folder, `${id}.first`)));

  process.kill(mesh.nodePid(lost.workerId ?? ""), "SIGKILL");
  const done = await waitFor("another node has completed the task", async () => {
    const found = await mesh.http.task(id);
    return found.status === "completed" && found;
  });
  await waitFor("the last span has arrived", () =>
    spansNamed("redis apply").some(({ attributes }) =>
      String(attributes["taskmesh.commands"]).includes("finish"),
    ),
  );

  const [send, ...others] = spansNamed("send default");
  expect(others).toEqual([]);
  expect(send).toMatchObject({ parentSpanId: CLIENT.spanId, kind: 4, instance: "gateway" });
  expect(send?.attributes).toMatchObject({
    "messaging.system": "taskmesh",
    "messaging.operation.type": "send",
    "messaging.message.id": id,
  });
  const attempts = await waitFor("the spans of both attempts have arrived", () => {
    const found = spansNamed("process default");
    return found.length >= 2 && found;
  });
  expect(attempts.map(({ attributes, links, isError }) => [attributes, links, isError])).toEqual([
    [
      expect.objectContaining({
        "taskmesh.node.id": lost.workerId,
        "taskmesh.fence": lost.fence,
        "taskmesh.attempt.outcome": "lost",
      }),
      [],
      true,
    ],
    [
      expect.objectContaining({
        "taskmesh.node.id": done.workerId,
        "taskmesh.fence": done.fence,
        "taskmesh.attempt.outcome": "completed",
      }),
      [{ traceId: CLIENT.traceId, spanId: attempts[0]?.spanId }],
      false,
    ],
  ]);
  const [card] = await waitFor("the handler's own span has arrived", () => {
    const found = spansNamed("charge card");
    return found.length > 0 && found;
  });
  expect(done.result).toEqual({
    traceparent: `00-${CLIENT.traceId}-${card?.spanId ?? ""}-01`,
  });
  const tree = renderTree(receiver.of(CLIENT.traceId), ({ name }) => name);
  expect(tree[0]).toBe("send default");
  expect(tree.slice(tree.lastIndexOf("  process default")).slice(0, 3)).toEqual([
    "  process default",
    "    handle charge-late",
    "      charge card",
  ]);
});
