// Tests that every kind of TypeScript connection outlives the nodes that it was given.
import { onTestFinished, test } from "vitest";
import { hasPostgres, startPostgres } from "../../../bench/systems/postgres.js";
import { packageRoot } from "../../support/built-cli.js";
import {
  expectToSurviveReplacement,
  REPLACEMENT_TEST,
  typescriptProgram,
} from "../../support/replacement/replace-nodes.js";

test("connections survive the replacement of every node", REPLACEMENT_TEST, async () => {
  const groups = ["busy", "worker", "clients", "bullmq"];
  const programs = groups.map((group) => typescriptProgram(packageRoot, group));
  if (hasPostgres()) {
    const postgres = await startPostgres();
    onTestFinished(() => postgres.stop());
    programs.push(typescriptProgram(packageRoot, `${postgres.url}/postgres`, "outbox"));
  }

  await expectToSurviveReplacement(programs);
});
