// Format 4 stored BullMQ jobs as unlisted tasks. In stored-data.ts a reader converts them; here other processes do.
import * as bullmq from "bullmq";
import { expect, onTestFinished, test } from "vitest";
import * as backend from "../../../src/sdk/bullmq/index.js";
import { waitFor } from "../../support/wait-for.js";
import { Application } from "./bullmq-application.js";
import { openFrozen } from "./frozen-mesh.js";
import { expectJobsToContinue, flowsOf, type StoredJobs } from "./stored-jobs.js";

test("workers convert the jobs of format 4, and a child that had failed can be retried", async () => {
  const { mesh, contents } = await openFrozen(4);
  const stored = contents.log.jobs as StoredJobs;
  const { parents, children } = stored.names;
  const [first, second] = [1, 2].map(() => new Application(mesh, bullmq, backend));
  for (const application of [first, second]) onTestFinished(() => application.close());

  let finished = 0;
  for (const application of [first, second]) {
    application.flowWorker(children);
    const count = (job?: bullmq.Job) => (finished += Number(job?.parentKey === undefined));
    application.flowWorker(parents).on("completed", count).on("failed", count);
  }
  await waitFor(
    "every flow has finished",
    () => finished === 2 * flowsOf(parents, children).length,
  );
  await expectJobsToContinue(first, stored);
  await Promise.all([first.close(), second.close()]);
  expect(second.errors).toEqual([]);

  const parent = await first.queue(parents).getJob("strict-started");
  const [key = ""] = (await parent?.getDependencies())?.failed ?? [];
  await (await first.queue(children).getJob(key.split(":").at(-1) ?? ""))?.retry();
  await first.runNext(children, 1, () => Promise.resolve("fixed"));
  await parent?.retry();
  await first.runNext(parents, 1);
  expect((await first.queue(parents).getJob("strict-started"))?.returnvalue).toBe("strict(fixed)");
});
