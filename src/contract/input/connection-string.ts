// Parses and formats `taskmesh://:TOKEN@HOST:PORT?nodes=HOST:PORT,HOST:PORT&mesh=NAME&ca=CA,CA`. The Python SDK reads
// the same format. No error quotes the text, because any part of a malformed string can be the token.
import { X509Certificate } from "node:crypto";
import { joinHostPort, parseHostPort } from "./host-port.js";
import { containsSecret } from "./secret-text.js";

export const CONNECTION_STRING_VARIABLE = "TASKMESH_CONNECTION_STRING";

export interface ConnectionParts {
  /** `host:port` of one or more nodes. */
  readonly nodes: readonly string[];
  readonly token?: string | undefined;
  /** The mesh name that a node's certificate must have. */
  readonly mesh?: string | undefined;
  /** The trusted CAs. With any, connections use TLS. */
  readonly authorities: readonly X509Certificate[];
  /** Whether the token may be sent to other machines without TLS. */
  readonly insecure: boolean;
}

/** The message continues a sentence that starts with the name of the option or variable. */
export class ConnectionStringError extends Error {
  override readonly name = "ConnectionStringError";
}

const DEFAULT_PORT = 50_051;
const PARAMETERS = ["nodes", "mesh", "ca", "insecure"];
const STRUCTURE =
  /^taskmesh:\/\/(?:(?<user>[^:@/?]*)(?::(?<password>[^@/?]*))?@)?(?<host>[^@/?]*)\/?(?:\?(?<query>.*))?$/i;
/** With its indentation. A shell continues a line with a backslash, and other tools write `\n`. */
const LINE_BREAK = /\s*(?:\\?\r?\n|\\[rn])\s*/g;
const ADDRESS = /^(?<host>[\w.-]+|\[[^\]]+\])(?::(?<port>\d+))?$/;
/** Printable ASCII without spaces, so that the token is valid in a header. */
export const TOKEN_PATTERN = /^[\x21-\x7e]{1,8192}$/;
export const MESH_NAME = /^[a-z0-9][a-z0-9-]{0,62}$/;
const FLAGS = new Map([
  ["true", true],
  ["1", true],
  ["false", false],
  ["0", false],
]);
const COPY_AGAIN = "copy the whole string again";

export function isConnectionString(value: unknown): boolean {
  return typeof value === "string" && /^taskmesh:\/\//i.test(unquoted(value));
}

/** @throws ConnectionStringError */
export function parseConnectionString(text: string): ConnectionParts {
  const groups = STRUCTURE.exec(unquoted(text.replace(LINE_BREAK, "")))?.groups;
  if (groups === undefined) {
    throw new ConnectionStringError(
      'must have the form taskmesh://:TOKEN@HOST:PORT: create one with "taskmesh tokens add NAME --connection-string"',
    );
  }
  const { user = "", password = "", host = "", query = "" } = groups;
  if (user !== "" && password === "")
    throw new ConnectionStringError("must have a colon before the token: taskmesh://:TOKEN@HOST");
  const parameters = parseQuery(query);
  const list = (name: string): string[] => parameters.get(name)?.match(/[^\s,]+/g) ?? [];
  const mesh = parameters.get("mesh");
  if (mesh !== undefined && !MESH_NAME.test(mesh))
    throw new ConnectionStringError("has an invalid mesh: use the name in the mesh's config");
  const insecure = FLAGS.get(parameters.get("insecure")?.toLowerCase() ?? "false");
  if (insecure === undefined) throw new ConnectionStringError("must set insecure to true or false");
  // An empty value must not turn TLS off.
  if (parameters.has("ca") && list("ca").length === 0)
    throw new ConnectionStringError(`has an empty ca: ${COPY_AGAIN}`);
  return {
    nodes: [...new Set([host, ...list("nodes")].map(parseAddress))],
    token: password === "" ? undefined : parseToken(password),
    mesh,
    authorities: list("ca").map(parseAuthority),
    insecure,
  };
}

export function formatConnectionString(parts: ConnectionParts): string {
  const { token, mesh, authorities, insecure } = parts;
  const [first = "", ...others] = parts.nodes;
  const query = Object.entries({
    nodes: others.map((node) => encodeURIComponent(node).replaceAll("%3A", ":")).join(","),
    mesh: mesh ?? "",
    ca: authorities.map(({ raw }) => raw.toString("base64url")).join(","),
    insecure: insecure ? "true" : "",
  })
    .filter(([, value]) => value !== "")
    .map(([name, value]) => `${name}=${value}`)
    .join("&");
  const user = token === undefined ? "" : `:${encodeURIComponent(token)}@`;
  return `taskmesh://${user}${first}${query === "" ? "" : `?${query}`}`;
}

/** Removes the whitespace and quotes that a pasted value can have. */
function unquoted(text: string): string {
  return text
    .trim()
    .replace(/^(["'])(.*)\1$/s, "$2")
    .trim();
}

function parseQuery(query: string): ReadonlyMap<string, string> {
  const parameters = new Map<string, string>();
  for (const [name, value] of new URLSearchParams(query)) {
    if (!PARAMETERS.includes(name)) {
      const shown = /^[a-z_;]{1,20}$/.test(name) ? ` ${name}` : "";
      throw new ConnectionStringError(
        `has an unknown parameter${shown}: use only ${PARAMETERS.join(", ")}`,
      );
    }
    if (parameters.has(name))
      throw new ConnectionStringError(`sets ${name} twice: separate values with commas`);
    parameters.set(name, value);
  }
  return parameters;
}

function parseAddress(text: string): string {
  const { host = "", port = DEFAULT_PORT } = ADDRESS.exec(text)?.groups ?? {};
  const address = parseHostPort(`${host}:${port}`);
  // A string that was cut off before its "@" has the token in place of the host.
  if (address !== undefined && address.port > 0 && !containsSecret(host))
    return joinHostPort(address.host, address.port);
  throw new ConnectionStringError(
    "has a missing or invalid node address: write HOST or HOST:PORT, with an IPv6 address in brackets",
  );
}

function parseToken(encoded: string): string {
  try {
    const token = decodeURIComponent(encoded);
    if (TOKEN_PATTERN.test(token)) return token;
  } catch {
    // Reported below.
  }
  throw new ConnectionStringError(`has an invalid token: ${COPY_AGAIN}`);
}

function parseAuthority(encoded: string): X509Certificate {
  try {
    return new X509Certificate(Buffer.from(encoded, "base64url"));
  } catch {
    throw new ConnectionStringError(`has a ca that is not a valid certificate: ${COPY_AGAIN}`);
  }
}
