// A cold mesh on default settings is flooded while it is short of CPU time. Speed is not checked.
import { spawn } from "node:child_process";
import { availableParallelism } from "node:os";
import { expect, onTestFinished, test } from "vitest";
import { MeshProcess } from "../support/mesh-process.js";

interface BatchResponse {
  code?: string;
  results?: { task?: unknown; error?: { code: string } }[];
}

const BATCH = 500;
const BUSY = "for (const end = Date.now() + 120_000; Date.now() < end; );";

test(
  "a starved mesh keeps its leader and says what it accepted",
  { timeout: 180_000 },
  async () => {
    const mesh = await MeshProcess.start();
    onTestFinished(() => mesh.close());
    await mesh.whole();
    const { http } = mesh;
    await http.expectOk("POST", "/queues/flood/pause");
    const long = await http.submit({ type: "sleep", data: { ms: 3_600_000 } });
    const { term } = await http.cluster();
    const busy = Array.from({ length: 2 * availableParallelism() }, () =>
      spawn(process.execPath, ["-e", BUSY], { detached: true, stdio: "ignore" }),
    );
    const stopBusy = () => busy.forEach((child) => child.kill("SIGKILL"));
    onTestFinished(stopBusy);

    const items = Array.from({ length: BATCH }, () => ({ type: "process", queue: "flood" }));
    const problems = new Set();
    let accepted = 0;
    const flood = async () => {
      while (accepted < 8 * BATCH) {
        const { status, body } = await http.call<BatchResponse>("POST", "/tasks/batch", items);
        if (status !== 200) problems.add(body.code);
        for (const { task, error } of body.results ?? []) {
          if (task === undefined) problems.add(error?.code);
          else accepted += 1;
        }
      }
    };
    await Promise.all([...Array.from({ length: 8 }, flood), http.submit({ type: "process" })]);
    stopBusy();

    expect([...problems].filter((code) => code !== "overloaded")).toEqual([]);
    expect((await http.cluster()).term).toBe(term);
    await expect.poll(async () => (await http.counts()).pending).toBe(accepted);
    const cancelled = await http.expectOk<{ history: unknown[] }>("DELETE", `/tasks/${long.id}`);
    expect(cancelled.history).toHaveLength(1);
  },
);
