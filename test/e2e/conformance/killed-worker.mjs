// A worker on default settings whose task never finishes. killed_worker.py is the same in Python.
import { createWorker } from "taskmesh/worker";

const handlers = {
  "long-typescript": () => new Promise(() => console.log("started")),
};
await createWorker({ nodes: process.env["TASKMESH_NODES"]?.split(",") ?? [], handlers }).start();
