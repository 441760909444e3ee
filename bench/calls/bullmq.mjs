// Serves BullMQ's cases, on the mesh at TASKMESH_NODES or else on the Redis at BENCH_REDIS_URL.
import { setDefaultBackendFactory } from "bullmq";
import { taskmeshBackend } from "taskmesh/bullmq";
import * as cases from "./bullmq-cases.mjs";
import { fixtureOf } from "./bullmq-fixture.mjs";
import { serve } from "./serve.mjs";

if (process.env["BENCH_REDIS_URL"] === undefined) setDefaultBackendFactory(taskmeshBackend());
await serve(cases, fixtureOf);
