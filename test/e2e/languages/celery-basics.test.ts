// The Celery tests of the gate.
import { BASICS, celeryTests } from "./celery-tests.js";

celeryTests([{ name: "the basics of Celery", nodes: 1, tests: ["celery_tests", "-k", BASICS] }]);
