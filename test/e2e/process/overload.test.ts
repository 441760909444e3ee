// Floods a newly started mesh on default settings while it is short of CPU time. Throughput is not checked.
import { expect, onTestFinished, test } from "vitest";
import { MeshProcess } from "../../support/mesh-process.js";
import { throttle } from "../../support/throttle.js";

interface BatchResponse {
  code?: string;
  results?: { task?: unknown; error?: { code: string } }[];
}

const BATCH_SIZE = 1_000;

test(
  "a CPU-starved mesh keeps its leader and reports exactly what it accepted",
  { timeout: 180_000 },
  async () => {
    const mesh = await MeshProcess.start();
    onTestFinished(() => mesh.close());
    await mesh.waitUntilHealthy();
    const { http } = mesh;
    await http.expectOk("POST", "/queues/flood/pause");
    const longTask = await http.submit({ type: "sleep", data: { ms: 3_600_000 } });
    const { term } = await http.cluster();
    const pids = [mesh.gatewayPid(), ...mesh.nodeIds.map((id) => mesh.nodePid(id))];
    const stopThrottling = throttle(pids, 50, 200);
    onTestFinished(stopThrottling);

    const items = Array.from({ length: BATCH_SIZE }, () => ({ type: "process", queue: "flood" }));
    const problems = new Set();
    let accepted = 0;
    const flood = async () => {
      while (accepted < 16 * BATCH_SIZE) {
        const { status, body } = await http.call<BatchResponse>("POST", "/tasks/batch", items);
        if (status !== 200) problems.add(body.code);
        for (const { task, error } of body.results ?? []) {
          if (task === undefined) problems.add(error?.code);
          else accepted += 1;
        }
      }
    };
    await Promise.all([...Array.from({ length: 8 }, flood), http.submit({ type: "process" })]);
    await stopThrottling();

    expect([...problems].filter((code) => code !== "overloaded")).toEqual([]);
    expect((await http.cluster()).term).toBe(term);
    await expect.poll(async () => (await http.counts()).pending).toBe(accepted);
    const cancelled = await http.expectOk<{ history: unknown[] }>(
      "DELETE",
      `/tasks/${longTask.id}`,
    );
    expect(cancelled.history).toHaveLength(1);
  },
);
