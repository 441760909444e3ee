// Decides which mesh a program connects to, and with which credentials: its options, then its connection string, then
// the environment.
import { CONNECTION_STRING_VARIABLE } from "../../contract/input/connection-string.js";
import { invalidField } from "../../rpc/calls/client-errors.js";
import { ANY, FLAG, isObject, type Rules } from "../../rpc/calls/option-rules.js";
import { optionsOfString } from "./connection-string.js";
import type { Credentials } from "./credentials.js";
import { optionsFromEnvironment } from "./environment.js";
import { checkLocation, type MeshAddress } from "./mesh-location.js";

/**
 * Where the mesh is, and how to authenticate. Pass `connectionString`, or a {@link MeshAddress} with any required
 * {@link Credentials}. Without either, the variable TASKMESH_CONNECTION_STRING is used.
 */
export type ConnectionOptions = (
  | MeshAddress
  | { readonly nodes?: undefined; readonly gateway?: undefined; readonly registry?: undefined }
) &
  Credentials & {
    /** The `taskmesh://` URL with the nodes, token and CA. The other options override its parts. */
    readonly connectionString?: string | undefined;
  };

export const CONNECTION_RULES: Rules<ConnectionOptions> = {
  connectionString: ANY,
  nodes: ANY,
  gateway: ANY,
  registry: ANY,
  tls: ANY,
  token: ANY,
  insecure: FLAG,
};

const MISSING_LOCATION = `is required: set ${CONNECTION_STRING_VARIABLE}, or pass connectionString, nodes, gateway or registry`;

/**
 * Returns the location and the credentials. It opens no file.
 * @throws RefusedError "invalid_field"
 */
export function resolveConnection(options: ConnectionOptions): MeshAddress & Credentials {
  const { connectionString, nodes, gateway, registry } = options;
  const hasLocation = [nodes, gateway, registry].some((option) => option !== undefined);
  // The environment's token is never sent to a mesh that the program has named.
  const defaults =
    connectionString === undefined
      ? hasLocation
        ? undefined
        : optionsFromEnvironment()
      : optionsOfString(connectionString, "connectionString");
  if (!hasLocation && defaults === undefined) throw invalidField("nodes", MISSING_LOCATION);
  const location = (
    hasLocation ? { nodes, gateway, registry } : { nodes: defaults?.nodes }
  ) as MeshAddress;
  checkLocation(location);
  const { token = defaults?.token, insecure = defaults?.insecure } = options;
  return { ...location, tls: mergeTls(options.tls, defaults?.tls), token, insecure };
}

/** A program can add a client certificate to the string's CA. */
function mergeTls(own: Credentials["tls"], fallback: Credentials["tls"]): Credentials["tls"] {
  if (!isFields(own) || !isFields(fallback)) return own === undefined ? fallback : own;
  const { ca = fallback.ca, mesh = fallback.mesh } = own;
  return { ...own, ca, mesh };
}

function isFields<T>(tls: T): tls is Exclude<T, string | Uint8Array | undefined> {
  return isObject(tls) && !(tls instanceof Uint8Array);
}
