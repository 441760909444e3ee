// `node --import taskmesh/bullmq/register` makes the mesh that the environment names BullMQ's default backend.
import { setDefaultBackendFactory } from "bullmq";
import { parseHostPort } from "../../contract/input/host-port.js";
import { invalidField } from "../../rpc/calls/client-errors.js";
import { taskmeshBackend } from "./factory.js";
import { inheritedOptions } from "./sandbox.js";
import type { BackendOptions } from "./session.js";

/** An empty variable counts as not set. */
function variable(name: string): string | undefined {
  return process.env[name]?.trim() || undefined;
}

function readOptions(): BackendOptions {
  const text = variable("TASKMESH_NODES");
  // A sandbox inherits the flag, even if it has an environment of its own.
  const inherited = text === undefined ? inheritedOptions() : undefined;
  if (inherited !== undefined) return inherited;
  const nodes = text?.match(/[^\s,]+/g) ?? [];
  if (nodes.length === 0 || nodes.some((node) => parseHostPort(node) === undefined)) {
    const rule = 'must be host:port of one or more nodes, such as "10.0.0.1:50051,10.0.0.2:50051"';
    throw invalidField("TASKMESH_NODES", `${rule}; it is ${text ?? "not set"}`);
  }
  const file = variable("TASKMESH_TOKEN_FILE");
  const token = variable("TASKMESH_TOKEN") ?? (file === undefined ? undefined : { file });
  const insecure = /^(true|1|yes|on)$/i.test(variable("TASKMESH_TLS_INSECURE") ?? "");
  return { nodes, token, insecure, tls: variable("TASKMESH_TLS_FOLDER") };
}

setDefaultBackendFactory(taskmeshBackend(readOptions()));
