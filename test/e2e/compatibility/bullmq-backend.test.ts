// BullMQ jobs that pass between releases.
import { createRequire } from "node:module";
import path from "node:path";
import * as bullmq from "bullmq";
import * as olderBullmq from "bullmq-older";
import { expect, onTestFinished, test } from "vitest";
import * as backend from "../../../src/sdk/bullmq/index.js";
import { buildCli, packageRoot } from "../../support/built-cli.js";
import { waitFor } from "../../support/wait-for.js";
import { Application } from "./bullmq-application.js";
import { openFrozen } from "./frozen-mesh.js";
import { MixedMesh } from "./mixed-mesh.js";
import { BUILD_TIMEOUT_MS, buildRelease, hasHistory, LATEST_RELEASE } from "./releases.js";
import { expectJobsToContinue, flowsOf, type StoredJobs } from "./stored-jobs.js";

// Format 4 stored jobs as unlisted tasks. In stored-data.ts a reader converts them; here other processes do.
test("workers convert the jobs of format 4, and a child that had failed can be retried", async () => {
  const { mesh, contents } = await openFrozen(4);
  const stored = contents.log.jobs as StoredJobs;
  const { parents, children } = stored.names;
  // The archive has a job with the ID "failed", which the latest BullMQ does not let an application add.
  const [first, second] = [1, 2].map(() => new Application(mesh, olderBullmq, backend));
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

test.skipIf(!hasHistory)(
  "a worker of the previous release continues the attempts after retryJobs (needs the git history)",
  { timeout: BUILD_TIMEOUT_MS },
  async () => {
    buildCli();
    const sdk = path.join(await buildRelease(LATEST_RELEASE), "dist/sdk/bullmq/index.js");
    const mesh = await MixedMesh.create(["n1"]);
    onTestFinished(() => mesh.close());
    await mesh.startAll(packageRoot);
    const current = new Application(mesh, bullmq, backend);
    const load = createRequire(import.meta.url) as (file: string) => typeof backend;
    const released = new Application(mesh, bullmq, load(sdk));
    for (const application of [current, released]) onTestFinished(() => application.close());
    const queue = current.queue("retried");
    const { id = "" } = await queue.add("job", {}, { attempts: 2 });
    const seen: number[] = [];
    const fail = ({ attemptsMade }: bullmq.Job): Promise<never> => {
      seen.push(attemptsMade);
      return Promise.reject(new Error("on purpose"));
    };

    await current.runNext(queue.name, 2, fail);
    for (const application of [released, current, released]) {
      await queue.retryJobs();
      await application.runNext(queue.name, 1, fail);
    }

    expect(seen).toEqual([0, 1, 2, 3, 4]);
    expect(await queue.getJob(id)).toMatchObject({ attemptsMade: 5, attemptsStarted: 5 });
    expect(await queue.getJobState(id)).toBe("failed");
  },
);
