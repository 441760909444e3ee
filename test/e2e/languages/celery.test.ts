// The Celery tests that celery-basics.test.ts omits.
import { BASICS, celeryTests } from "./celery-tests.js";

/** The tests that need several nodes. The SDK handles a leader change below Celery, so one version is enough. */
const REPLICATED = "leader or survive_failures";
/** These test the mesh or Redis, and not the parts of Celery that differ between its versions. */
const VERSION_INDEPENDENT =
  "key_prefix or token or large_message or operator or three_log_entries or fleet or (brokers and redis)";

celeryTests([
  { name: "Celery", nodes: 1, tests: ["celery_tests", "-k", `not (${REPLICATED} or ${BASICS})`] },
  { name: "Celery on three nodes", nodes: 3, tests: ["celery_tests", "-k", REPLICATED] },
  {
    name: "the oldest Celery",
    nodes: 1,
    tests: [
      "celery_tests/test_transport.py",
      "-k",
      `not (${REPLICATED} or ${VERSION_INDEPENDENT})`,
    ],
    requirements: "celery_tests/requirements-oldest.txt",
  },
]);
