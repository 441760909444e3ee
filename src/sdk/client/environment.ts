// Reads connection options from environment variables.
import { CONNECTION_STRING_VARIABLE } from "../../contract/input/connection-string.js";
import { parseHostPort } from "../../contract/input/host-port.js";
import { shownValue } from "../../contract/input/secret-text.js";
import { invalidField } from "../../rpc/calls/client-errors.js";
import { optionsOfString } from "./connection-string.js";
import type { Credentials } from "./credentials.js";
import type { MeshAddress } from "./mesh-location.js";

type Environment = Readonly<Record<string, string | undefined>>;

/**
 * The options in TASKMESH_CONNECTION_STRING, or else in TASKMESH_NODES and the variables for credentials. Undefined if
 * neither is set. An empty variable counts as not set.
 * @throws RefusedError "invalid_field" that names the variable
 */
export function optionsFromEnvironment(
  env: Environment = process.env,
): (MeshAddress & Credentials) | undefined {
  const variable = (name: string): string | undefined => env[name]?.trim() || undefined;
  const connectionString = variable(CONNECTION_STRING_VARIABLE);
  if (connectionString !== undefined)
    return optionsOfString(connectionString, CONNECTION_STRING_VARIABLE);
  const text = variable("TASKMESH_NODES");
  if (text === undefined) return undefined;
  const nodes = text.match(/[^\s,]+/g) ?? [];
  if (nodes.length === 0 || nodes.some((node) => parseHostPort(node) === undefined)) {
    const rule = 'must be host:port of one or more nodes, such as "10.0.0.1:50051,10.0.0.2:50051"';
    throw invalidField("TASKMESH_NODES", `${rule}; it is ${shownValue(text)}`);
  }
  const file = variable("TASKMESH_TOKEN_FILE");
  const token = variable("TASKMESH_TOKEN") ?? (file === undefined ? undefined : { file });
  const insecure = /^(true|1|yes|on)$/i.test(variable("TASKMESH_TLS_INSECURE") ?? "");
  return { nodes, token, insecure, tls: variable("TASKMESH_TLS_FOLDER") };
}
