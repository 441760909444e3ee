// Tests `taskmesh key` and `taskmesh limit`, and the options of other commands for them, against a real mesh.
import { afterAll, beforeAll, describe, expect, test } from "vitest";
import { SUPPORTED_VERSION } from "../../../src/queue/state/mesh-version.js";
import { buildCli, cli } from "../../support/built-cli.js";
import { startMesh, type TestMesh } from "../../support/start-mesh.js";
import { waitFor } from "../../support/wait-for.js";

let mesh: TestMesh;
beforeAll(async () => {
  buildCli();
  mesh = await startMesh({ nodes: 1 });
  await waitFor("the mesh is upgraded", () => mesh.http.supportsVersion(SUPPORTED_VERSION));
}, 240_000);
afterAll(() => mesh.close(), 60_000);

const run = (line: string) => cli([...line.split(" "), "--url", mesh.http.url]);

/** The output's lines, with single spaces. */
async function linesOf(line: string): Promise<string[]> {
  const { code, stdout, stderr } = await run(line);
  expect(code, stderr).toBe(0);
  return stdout
    .trim()
    .split("\n")
    .map((text) => text.trim().replaceAll(/ +/g, " "));
}

const jsonOf = async (line: string): Promise<unknown> =>
  JSON.parse((await linesOf(`${line} --json`)).join(""));

describe("the commands for keys and limits", { timeout: 120_000 }, () => {
  test("limit, pause and remove a key, and then its queue", async () => {
    await linesOf("key set a/b --queue pages --concurrency 30 --rate 10/s --weight 4");
    await linesOf("key set a/b --queue pages --clear concurrency");
    await linesOf("key pause a/b");
    const { id } = await mesh.http.submit({
      type: "process",
      queue: "pages",
      concurrencyKey: "a/b",
    });

    expect(await linesOf("key list")).toEqual([
      "KEY QUEUE STATE RUNNING CONCURRENCY RATE WEIGHT",
      "a/b (all) paused 0",
      expect.stringMatching(/^a\/b pages \w+ 0 10\/1s 4$/),
    ]);
    await linesOf("key resume a/b");
    await mesh.http.waitUntilFinished(id);
    expect((await run("queue remove pages")).stderr).toContain("not_deletable");
    expect(await linesOf("key remove a/b --yes")).toEqual([
      "a/b is removed; tasks deleted: 1, schedules deleted: 0",
    ]);
    expect(await linesOf("queue remove pages")).toEqual(["pages is removed"]);
    expect(await linesOf("key list")).toEqual(["no key has settings"]);
  });

  test("create, use, block and delete a named limit", async () => {
    await linesOf("limit set llm --rate 1200000/h --concurrency 200");
    const options = "--uses llm=900 --on-dead process";
    const fields = { uses: { llm: 900 }, onDead: "process" };

    expect(await jsonOf(`submit process 1 --wait 30s ${options}`)).toMatchObject(fields);
    expect((await linesOf("limit list"))[1]).toBe("llm 0 200 900 1200000/1h open");
    expect((await linesOf("limit block llm 1h"))[1]).toContain("blocked until");
    await linesOf(`schedule yearly --cron @yearly --type process ${options}`);
    expect(await jsonOf("schedule yearly --data 2")).toMatchObject({ task: fields });
    expect(JSON.stringify(await jsonOf("schedule yearly --no-uses --no-on-dead"))).not.toMatch(
      /llm|onDead/,
    );
    expect(await linesOf("limit delete llm")).toEqual(["llm is deleted"]);
    expect((await run("limit show llm")).code).toBe(1);
  });

  test.each([
    ["key remove acme", "add --yes to confirm"],
    ["key set acme", "set needs a limit"],
    ["limit set llm --rate 1/s --clear rate", "cannot be combined"],
    ["submit process --uses llm", "expected name=amount"],
    ["submit process --uses a=1 --uses a=2", "more than once"],
  ])("reject %s", async (line, message) => {
    const { code, stderr } = await run(line);
    expect(stderr).toContain(message);
    expect(code).toBe(2);
  });
});
