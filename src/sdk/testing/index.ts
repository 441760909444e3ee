// The `taskmesh/testing` entry point.
export { startTestMesh, type TestMesh, type TestMeshOptions } from "./test-mesh.js";
export {
  fakeContext,
  type FakeContext,
  type FakeContextOptions,
  runBatch,
  runHandler,
} from "../worker/fake-context.js";
