// One scenario for every platform of the production setup, with native, BullMQ and Celery applications that have only
// a connection string. Each test continues with the mesh that the previous one left.
import { expect, test } from "vitest";
import { POLL, type serverTests, TIMEOUT_MS } from "../servers/server-tests.js";

export interface Platform {
  /** @returns the applications' connection string */
  install(): Promise<string>;
  /** Declares the platform's own tests, which run before the upgrade. */
  describeProcedures?(): void;
  rollOutUpgrade(): Promise<void>;
  /** Cuts the power of the machine that has both the leader and the Redis primary. @returns its replacement */
  loseMachine(): Promise<() => Promise<void>>;
  /** Runs `taskmesh tokens` as the platform's guide does. */
  tokens(...args: string[]): Promise<string>;
  backUp(): Promise<void>;
  restore(): Promise<void>;
}

export function productionScenario(
  platform: Platform,
  tests: ReturnType<typeof serverTests>,
): void {
  const { servers, startApplications, waitForNewWork, expectFullService } = tests;
  const options = { timeout: TIMEOUT_MS };
  let oldString = "";
  let newString = "";
  let backedUpId = "";
  const submit = async (connectionString: string): Promise<string> => {
    const args = ["submit", "order", "{}", "--delay", "1h", "--json"];
    return (JSON.parse(await servers.asApplication(connectionString, ...args)) as { id: string })
      .id;
  };

  test("serves the applications", options, async () => {
    servers.connectionString = oldString = await platform.install();
    startApplications();
    await expectFullService();
  });

  platform.describeProcedures?.();

  test("fails no call during a rolling upgrade", options, async () => {
    await platform.rollOutUpgrade();
    await expectFullService();
  });

  test("fails no call while a machine is lost and replaced", options, async () => {
    const replace = await platform.loseMachine();
    await expectFullService();
    await replace();
    await expectFullService();
  });

  test("takes a backup", options, async () => {
    backedUpId = await submit(oldString);
    await waitForNewWork();
    await platform.backUp();
    await expectFullService();
  });

  test("fails no call during a token rotation", options, async () => {
    const added = await platform.tokens("add", "shop", "--role", "operate", "--connection-string");
    servers.connectionString = newString = /^taskmesh:\/\/\S+$/m.exec(added)?.[0] ?? added;
    await servers.killApplications();
    startApplications();
    await waitForNewWork();
    await platform.tokens("remove", "application");

    await expect(submit(oldString)).rejects.toThrow("revoked");
    await expectFullService();
  });

  test("restores the backup, and keeps the rotation", options, async () => {
    const laterId = await submit(newString);

    await platform.restore();

    await waitForNewWork();
    const show = (id: string) => servers.asApplication(newString, "task", id, "--json");
    await expect.poll(() => show(backedUpId), POLL).toContain('"scheduled"');
    await expect(show(laterId)).rejects.toThrow("not_found");
    await expect(submit(oldString)).rejects.toThrow("revoked");
  });
}
