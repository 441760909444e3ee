// A handler host must not keep running a task after its node has died.
import { expect, onTestFinished, test } from "vitest";
import { isRunning } from "../../support/built-cli.js";
import { Journal, journalHandlers } from "../../support/journal.js";
import { MeshProcess } from "../../support/mesh-process.js";
import { waitFor } from "../../support/wait-for.js";

test("a blocked host process dies with its node", { timeout: 120_000 }, async () => {
  const journal = new Journal();
  const mesh = await MeshProcess.start({
    nodes: 1,
    config: { worker: { handlers: journalHandlers, isolation: "process" } },
    env: { JOURNAL_FOLDER: journal.folder },
  });
  onTestFinished(async () => {
    await mesh.close();
    journal.remove();
  });
  const { id } = await mesh.http.submit({ type: "block", data: { ms: 600_000 } });
  const { pid } = await waitFor("the handler starts", () => journal.of(id, "started")[0]);
  onTestFinished(() => {
    if (isRunning(pid)) process.kill(pid, "SIGKILL");
  });
  const nodePids = mesh.nodeIds.map((node) => mesh.nodePid(node));
  expect(nodePids).not.toContain(pid);

  for (const nodePid of nodePids) process.kill(nodePid, "SIGKILL");

  await waitFor("the host exits", () => !isRunning(pid));
});
