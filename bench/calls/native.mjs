// Serves the cases of one module, on the mesh at TASKMESH_NODES. Argument: MODULE
import { fixtureOf } from "./native-fixture.mjs";
import { serve } from "./serve.mjs";

await serve(await import(process.argv[2] ?? ""), fixtureOf);
