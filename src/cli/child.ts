// The entry point of the processes that `up` starts. It runs the built CLI without setup, and exits when `up`
// does.
import { tieToParent } from "../platform/lifeline/lifeline.js";
import { run } from "./main.js";

/** Short, because the next start needs this process's ports and data directory. */
const ORPHAN_GRACE_MS = 1_500;

if (process.send !== undefined) tieToParent(ORPHAN_GRACE_MS);
await run(process.argv.slice(2));
