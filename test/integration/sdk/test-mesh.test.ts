import { expect, onTestFinished, test } from "vitest";
import { startTestMesh } from "taskmesh/testing";

test("a reset keeps one test's workers, tasks and schedules from the next", async () => {
  const mesh = await startTestMesh({ acceptUnknownTypes: true });
  onTestFinished(() => mesh.stop());
  const client = await mesh.connect({ timeoutMs: 60_000 });
  const unhandled = await client.submit("unhandled", 1, { queue: "any" });
  await mesh.startWorker({
    handlers: { greet: () => "earlier", nap: (_, ctx) => ctx.sleep("nap", 3_600_000) },
  });
  await client.schedules.put("often", { everyMs: 200, task: { type: "greet", data: 1 } });
  const leftovers = [
    unhandled,
    await client.submit("nap", 1),
    await client.submit("greet", 1, { delayMs: 3_600_000 }),
  ];

  await mesh.reset();

  for (const { id } of leftovers) expect((await client.get(id)).status).toBe("cancelled");
  await expect(client.schedules.get("often")).rejects.toMatchObject({ code: "not_found" });
  const next = await client.submit("greet", 1);
  await mesh.startWorker({ handlers: { greet: () => "later" } });
  expect(await next.result()).toBe("later");
  expect((await client.submit("also-unhandled", 1)).created).toBe(true);
}, 120_000);
