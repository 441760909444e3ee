// Tests that this build opens the frozen data of releases. The expected values are each release's own responses.
// The archives have a job with the ID "failed", which the latest BullMQ does not let an application add.
import * as bullmq from "bullmq-older";
import { describe, expect, onTestFinished, test } from "vitest";
import { hasPostgres } from "../../../bench/systems/postgres.js";
import * as backend from "../../../src/sdk/bullmq/index.js";
import { packageRoot } from "../../support/built-cli.js";
import { PythonPackage } from "../languages/python-package.js";
import { Application } from "./bullmq-application.js";
import { PARTS } from "./frozen-files.js";
import { openFrozen, type Source } from "./frozen-mesh.js";
import type { Release } from "./releases.js";
import { expectBillingToContinue } from "./stored-billing.js";
import { expectSameSettings } from "./stored-config.js";
import { expectJobsToContinue, expectSameJobs } from "./stored-jobs.js";
import { expectLimitsToApply } from "./stored-limits.js";
import { expectMessagesToRun } from "./stored-messages.js";
import { expectRowsToBecomeTasks } from "./stored-outbox.js";
import { expectTasksToContinue } from "./stored-tasks.js";
import { expectSessionsToApply, expectTokensToApply } from "./stored-tokens.js";
import {
  expectShortSleepFinished,
  expectWorkflowsToContinue,
  startWorker,
} from "./stored-workflows.js";
import { expectHandlersToContinue } from "./suspended-handlers.js";

/** Call at the top level of a test file. */
export function storedDataTests(releases: readonly Release[]): void {
  const python = new PythonPackage();
  describe.each(releases)("data of format $formatVersion", ({ formatVersion }) => {
    test("opens from the data directories and Redis", () =>
      expectWhole(formatVersion, "disks and Redis", python.interpreter));

    test("opens from snapshots and logs with an empty Redis", () =>
      expectWhole(formatVersion, "disks"));

    test("has config files that keep their settings", () => expectSameSettings(formatVersion));

    if (formatVersion >= PARTS.outbox.sinceFormat)
      test.skipIf(!hasPostgres())(
        "has outbox rows that become the same tasks (needs PostgreSQL)",
        () => expectRowsToBecomeTasks(formatVersion),
      );

    // Format 1 had no recovery.
    if (formatVersion === 1) return;

    test("opens from a backup", () => expectWhole(formatVersion, "backup"));

    test("opens from Redis alone", () => expectWhole(formatVersion, "Redis"));
  });
}

/** @param python also runs the stored handlers, jobs and messages, which takes most of the time */
async function expectWhole(formatVersion: number, source: Source, python?: string): Promise<void> {
  const { mesh, contents } = await openFrozen(formatVersion, source);
  const { snapshot, log, responses, handlers, shortSleepId } = contents;
  const { http } = mesh;
  const application = new Application(mesh, bullmq, backend);
  onTestFinished(() => application.close());
  // Before format 5, snapshots did not hold completed tasks: only Redis did.
  const lacksCompleted = formatVersion < 5 && (source === "disks" || source === "backup");
  const keepsRedis = source === "disks and Redis";

  for (const [route, response] of Object.entries(responses)) {
    if (lacksCompleted && route === `/tasks/${snapshot.tasks.ids.completed}`) continue;
    await expect.poll(() => http.expectOk("GET", route)).toMatchObject(response);
  }
  for (const { jobs } of lacksCompleted ? [log] : [snapshot, log])
    if (jobs !== undefined) await expectSameJobs(application, jobs, keepsRedis);

  if (shortSleepId !== undefined) await startWorker(mesh, packageRoot, "current");
  await http.expectOk("POST", "/queues/paused/resume");
  for (const { tasks, tokens, workflows, limits, sessions } of [snapshot, log]) {
    await expectTasksToContinue(mesh, tasks);
    if (tokens !== undefined) await expectTokensToApply(mesh, tokens);
    if (workflows !== undefined) await expectWorkflowsToContinue(mesh, workflows);
    if (limits !== undefined) await expectLimitsToApply(mesh, limits);
    if (sessions !== undefined) await expectSessionsToApply(mesh, sessions);
  }
  const billing = [snapshot, log].flatMap((phase) => phase.billing ?? []);
  if (billing.length > 0) await expectBillingToContinue(mesh, billing, keepsRedis);
  if (shortSleepId !== undefined)
    expectShortSleepFinished(await http.waitUntilFinished(shortSleepId));

  if (python !== undefined) {
    const messages = [snapshot, log].flatMap((phase) => phase.messages ?? []);
    await Promise.all([
      handlers.length > 0 && expectHandlersToContinue(mesh, handlers, python),
      messages.length > 0 && expectMessagesToRun(mesh, messages, python),
      ...[snapshot, log].map(({ jobs }) => jobs && expectJobsToContinue(application, jobs)),
    ]);
  }
  expect(await http.expectOk("POST", "/cluster/verify")).toMatchObject({ contradictions: [] });
}
