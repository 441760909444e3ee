// Tests the response to a node that is older than the latest release.
import { credentials } from "@grpc/grpc-js";
import { expect, onTestFinished, test } from "vitest";
import {
  type JoinMeshResponse,
  MembershipServiceClient,
} from "../../../src/gen/mesh/v1/membership_service.js";
import { buildCli, packageRoot } from "../../support/built-cli.js";
import { MixedMesh } from "./mixed-mesh.js";
import { LATEST_RELEASE } from "./releases.js";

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
