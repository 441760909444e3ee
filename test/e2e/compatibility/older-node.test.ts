// Tests the response to a node that is older than the latest release.
import { credentials } from "@grpc/grpc-js";
import { expect, onTestFinished, test } from "vitest";
import {
  type JoinMeshResponse,
  MembershipServiceClient,
} from "../../../src/gen/mesh/v1/membership_service.js";
import { buildCli, packageRoot } from "../../support/built-cli.js";
import { MixedMesh } from "./mixed-mesh.js";
import {
  BUILD_TIMEOUT_MS,
  buildRelease,
  hasHistory,
  LATEST_RELEASE,
  RELEASES,
} from "./releases.js";

test("an older node is not admitted, and is told to upgrade", async () => {
  buildCli();
  const mesh = await MixedMesh.create(["n1"]);
  onTestFinished(() => mesh.close());
  await mesh.startAll(packageRoot);
  const client = new MembershipServiceClient(mesh.addresses.join(), credentials.createInsecure());
  onTestFinished(() => client.close());
  const { meshId } = await mesh.http.cluster();
  const speaks = LATEST_RELEASE.formatVersion - 1;

  const response = await new Promise<JoinMeshResponse>((resolve, reject) => {
    const request = { nodeId: "n2", address: "127.0.0.1:1", meshId, process: "old", speaks };
    client.joinMesh(request, (error, result) => (error === null ? resolve(result) : reject(error)));
  });

  expect(response.admitted).toBe(false);
  expect(response.reason).toMatch(/which n2 does not support: upgrade the node$/);
});

test.skipIf(!hasHistory)(
  "a node does not start alongside an older one (needs the git history)",
  { timeout: BUILD_TIMEOUT_MS },
  async () => {
    buildCli();
    const olderBuild = await buildRelease(RELEASES.at(-2));
    const mesh = await MixedMesh.create();
    onTestFinished(() => mesh.close());
    await mesh.startAll(olderBuild);
    await mesh.stop("n3");

    const { code, stderr } = await mesh.startNode("n3", packageRoot).end;

    expect(code).toBe(1);
    expect(stderr).toMatch(
      /n[12] runs taskmesh .* cannot run alongside.*upgrade the mesh to 0\.7\.0/,
    );
  },
);
