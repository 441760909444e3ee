// The `taskmesh/testing` entry point.
export { startTestMesh, type TestMesh, type TestMeshOptions } from "./test-mesh.js";
export {
  fakeContext,
  type FakeContext,
  type FakeContextOptions,
  runHandler,
} from "../worker/fake-context.js";
