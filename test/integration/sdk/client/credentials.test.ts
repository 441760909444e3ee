// Tests which token a client sends while its token file is replaced.
import { mkdtempSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { expect, onTestFinished, test } from "vitest";
import { loadCredentials } from "../../../../src/sdk/client/credentials.js";
import { FakeGateway } from "../../../support/cli/fake-gateway.js";

test("the next call uses a replaced token file, and the previous token while the file is empty", async () => {
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-token-"));
  const file = path.join(folder, "token");
  writeFileSync(file, "old");
  const gateway = await FakeGateway.start(() => [200, {}]);
  const credentials = await loadCredentials({ token: { file } });
  onTestFinished(() => {
    credentials.close();
    gateway.close();
    rmSync(folder, { recursive: true });
  });
  const send = await credentials.fetch();

  for (const content of ["", "new"]) {
    writeFileSync(`${file}.new`, content);
    renameSync(`${file}.new`, file);
    await send(gateway.url);
  }

  expect(gateway.requests.map(({ authorization }) => authorization)).toEqual([
    "Bearer old",
    "Bearer new",
  ]);
});
