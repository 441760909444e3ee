// Adds, lists and revokes access tokens. A change goes to the token file first, unless that is read-only, and then
// through the mesh's log to the other machines. Whatever the mesh does not confirm is reported as not yet in effect.
import { existsSync, readFileSync, rmSync } from "node:fs";
import path from "node:path";
import { isLoopback } from "../../../contract/input/host-port.js";
import { isName, NAME_RULE } from "../../../contract/input/identifiers.js";
import type { ListTokensResponse, Token } from "../../../gen/mesh/v1/token.js";
import { CONFIG_FILE, type LoadedConfig } from "../../../platform/config/load.js";
import { toHostPort } from "../../../platform/redis/endpoint.js";
import { newToken, tokenIdOf } from "../../../security/access/access-token.js";
import { type Grant, grantsErrorOf, parseGrant, ROLES } from "../../../security/access/grants.js";
import {
  createSecretFile,
  isReplaceable,
  replaceFile,
} from "../../../security/access/secret-files.js";
import {
  isMeshToken,
  readTokenFile,
  type StoredToken,
  updateTokenFile,
} from "../../../security/access/token-file.js";
import { tokenMessage } from "../../../security/access/token-messages.js";
import { connectionStringOf, environmentLine } from "../../connect/connection-string.js";
import { isAdminFolder } from "../../connect/mesh-addresses.js";
import { type TokenCallFailure, TokenClient } from "../../connect/token-client.js";
import { type CommonOptions, incompleteConfigOf } from "../../context.js";
import { isApplicationString, updateEnvironmentFile } from "../../init/application-folder.js";
import { recordLogged } from "../../init/token-merge.js";
import { ExitError, usageError, errorCodeOf, exitLineOf } from "../../../tooling/exit.js";
import { paint, print, printError, printOutput } from "../../terminal/output.js";
import { table } from "../../terminal/table.js";

const DAY_MS = 86_400_000;
const DEFAULT_FILE = "tokens.json";

export interface TokensOptions extends CommonOptions {
  readonly file?: string;
  readonly role: readonly string[];
  readonly days?: number;
  readonly to?: string;
  readonly connectionString?: boolean;
  readonly json?: boolean;
}

/** A token file, and the mesh that reads it. */
interface Target {
  readonly file: string;
  readonly loaded: LoadedConfig;
  /** Undefined if no configuration names the file. */
  readonly mesh: TokenClient | undefined;
  /** Whether only the mesh can be changed, as in a pod with a mounted secret. */
  readonly isReadOnly: boolean;
}

const NO_MESH: TokenCallFailure = {
  failure: { code: "no_config", message: "no configuration names this file" },
};
const MESH_ROLE: TokenCallFailure = {
  failure: { code: "mesh_role", message: "only token files can change the role mesh" },
};

export async function add(name: string, options: TokensOptions): Promise<void> {
  if (!isName(name)) throw usageError(`${name}: a name ${NAME_RULE}`);
  const { token, entry } = createToken(name, options);
  await withTarget(options, async (target) => {
    const { file, loaded, mesh } = target;
    const listed = isMeshToken(entry) ? MESH_ROLE : await listFrom(mesh);
    const secret =
      options.connectionString === true ? await reachableString(target, listed, token) : token;
    const prepare = (stored: readonly StoredToken[]): readonly StoredToken[] => {
      const tokens = withoutRevoked(stored, listed);
      if (tokens.some((one) => one.name === name)) throw nameTaken(file, name);
      if (tokensOf(listed).some((one) => one.name === name)) throw nameTaken("the mesh", name);
      // Write the token first, so that it is not registered if it cannot be delivered.
      if (options.to !== undefined) writeSecret(options.to, secret, listed);
      return [...tokens, entry];
    };
    if (!target.isReadOnly) updateTokenFile(file, prepare);
    else if ("failure" in listed) throw unchanged(file, listed);
    else prepare(readTokenFile(file));
    if (!("failure" in listed)) recordLogged(loaded, [entry.id], true);
    const request = { token: tokenMessage(entry) };
    const result =
      "failure" in listed ? listed : ((await mesh?.call("addToken", request)) ?? NO_MESH);
    if ("failure" in result && target.isReadOnly) {
      if (options.to !== undefined) rmSync(options.to);
      throw unchanged(file, result);
    }
    // A person pastes what a terminal shows, and an unquoted & would end the value in a shell.
    const isPasted = secret !== token && process.stdout.isTTY;
    if (options.to === undefined) print(isPasted ? `'${secret}'` : secret);
    else if (isApplicationString(options.to)) updateEnvironmentFile(options.to);
    if (mesh === undefined) {
      printError(`now set access.tokensFile, or TASKMESH_ACCESS_TOKENS_FILE=${file}`);
      if (secret !== token)
        printError(
          "the connection string is for a mesh on this machine: for another, run this command with its config",
        );
      return;
    }
    if (options.to === undefined && secret === token && process.stdout.isTTY && !isMeshToken(entry))
      await offerConnectionString(target, listed, token);
    if ("unconfirmed" in result) reportUnconfirmed(result.unconfirmed, "reject");
    else if (!mesh.sharesFile) {
      printError(
        `the token is not yet in effect (${result.failure.message}): it is stored only in ${file}. ` +
          "Copy that file to every machine, or remove the token and add it again once the mesh is reachable",
      );
    } else if (result.failure.code !== "no_node")
      printError("a running mesh accepts the token within 10 s");
  });
}

export async function remove(name: string, options: TokensOptions): Promise<void> {
  await withTarget(options, async ({ file, loaded, mesh, isReadOnly }) => {
    const filed = existsSync(file) ? readTokenFile(file).filter((one) => one.name === name) : [];
    // The file changes first, because the mesh may be slow to respond.
    if (filed.length > 0 && !isReadOnly)
      updateTokenFile(file, (tokens) => tokens.filter((one) => one.name !== name));
    const listed = await listFrom(mesh);
    const named = [
      ...filed.map(tokenMessage),
      ...tokensOf(listed).filter((one) => one.name === name),
    ];
    if (named.length === 0) throw unknownName(name, file, mesh, listed);
    const ids = [...new Set(named.map(({ id }) => id))];
    const blocked = named.some(hasMeshRole) ? MESH_ROLE : "failure" in listed ? listed : undefined;
    const result = blocked ?? (await mesh?.call("revokeToken", { name, ids })) ?? NO_MESH;
    if ("unconfirmed" in result) {
      recordLogged(loaded, ids, false);
      print(`${paint("green", "removed")} the token of ${name}`);
      reportUnconfirmed(result.unconfirmed, "accept");
      return;
    }
    if (isReadOnly) throw unchanged(file, result);
    const { code, message } = result.failure;
    // In these cases, changing the file is the whole job.
    const isFileOnly = code === "no_config" || code === "mesh_role";
    if (filed.length === 0 || !(isFileOnly || options.file !== undefined || mesh?.sharesFile)) {
      throw new ExitError(
        `the revocation of ${name} is not yet in effect (${message}): the token was deleted from ${file}, ` +
          "but the mesh may still accept it. Run this command again once the mesh is reachable",
      );
    }
    print(`removed the token of ${name} from ${file}`);
    const remedy = mesh?.sharesFile
      ? "a running mesh reloads the file within 10 s"
      : "it is not in effect on a machine until that has this file";
    printError(`no mesh has confirmed the revocation (${message}): ${remedy}`);
  });
}

export async function list(options: TokensOptions): Promise<void> {
  await withTarget(options, async ({ file, mesh }) => {
    const stored = readTokenFile(file);
    const listed = await listFrom(mesh);
    const filed = withoutRevoked(stored, listed).map(tokenMessage);
    // The mesh's version of an entry is the one in effect.
    const tokens = [
      ...new Map([...filed, ...tokensOf(listed)].map((one) => [one.id, one])).values(),
    ];
    const entries = tokens.map(({ name, id, roles, createdAt, expiresAt }) => {
      return { name, id, roles, createdAt, expiresAt: expiresAt || null };
    });
    printOutput(options, { tokens: entries }, () =>
      table(["NAME", "ROLES", "CREATED", "EXPIRES"], tokens.map(rowOf)),
    );
    if (mesh === undefined || mesh.sharesFile) return;
    if ("failure" in listed) {
      printError(
        `this is the content of ${file}; the mesh's tokens may differ (${listed.failure.message})`,
      );
      return;
    }
    const differing = tokens
      .filter(({ id }) => listed.differingIds.includes(id))
      .map(({ name }) => name);
    if (differing.length > 0)
      printError(
        `the machines' token files disagree about ${differing.join(", ")}: copy one file to all of them`,
      );
    const inEffect = new Set(listed.tokens.map(({ id }) => id));
    const pending = filed.filter(({ id }) => !inEffect.has(id)).map(({ name }) => name);
    if (pending.length > 0)
      printError(`not yet in effect, and only in ${file}: ${pending.join(", ")}`);
  });
}

function rowOf({ name, roles, createdAt, expiresAt }: Token): string[] {
  const expiry =
    Date.parse(expiresAt) > Date.now() ? expiresAt.slice(0, 10) : paint("red", "expired");
  return [name, roles.join(" "), createdAt.slice(0, 10), expiresAt === "" ? "never" : expiry];
}

async function withTarget(
  options: TokensOptions,
  action: (target: Target) => Promise<void>,
): Promise<void> {
  const configured = incompleteConfigOf(options);
  const file = path.resolve(options.file ?? configured.config.access.tokensFile ?? DEFAULT_FILE);
  const namesFile = ({ config }: LoadedConfig): boolean => config.access.tokensFile === file;
  const owner = namesFile(configured)
    ? configured
    : [configAlongside(file)].find((one) => one && namesFile(one));
  const mesh = owner && new TokenClient(owner);
  try {
    await action({ file, loaded: owner ?? configured, mesh, isReadOnly: !isReplaceable(file) });
  } finally {
    await mesh?.close();
  }
}

/** The configuration in the file's folder, as in the folders of `init`. */
function configAlongside(file: string): LoadedConfig | undefined {
  const config = path.join(path.dirname(file), CONFIG_FILE);
  try {
    return existsSync(config) ? incompleteConfigOf({ config }) : undefined;
  } catch (error) {
    if (exitLineOf(error) === undefined) throw error;
    return undefined;
  }
}

type Listed = ListTokensResponse | TokenCallFailure;

async function listFrom(mesh: TokenClient | undefined): Promise<Listed> {
  return (await mesh?.call("listTokens", {})) ?? NO_MESH;
}

function tokensOf(listed: Listed): readonly Token[] {
  return "failure" in listed ? [] : listed.tokens;
}

/** Drops the tokens that were revoked from another machine. */
function withoutRevoked(tokens: readonly StoredToken[], listed: Listed): readonly StoredToken[] {
  const revokedIds = new Set("failure" in listed ? [] : listed.revokedIds);
  return tokens.filter((token) => isMeshToken(token) || !revokedIds.has(token.id));
}

function hasMeshRole({ roles }: Token): boolean {
  return roles.includes("mesh");
}

function nameTaken(where: string, name: string): ExitError {
  return new ExitError(
    `${where} already has a token for ${name}: remove it first, or choose another name`,
  );
}

function unchanged(file: string, { failure }: TokenCallFailure): ExitError {
  return new ExitError(
    `${file} is read-only, and no mesh has confirmed the change (${failure.message}): ` +
      "run this command again once the mesh is reachable, or where the file can be written",
  );
}

function unknownName(
  name: string,
  file: string,
  mesh: TokenClient | undefined,
  listed: Listed,
): ExitError {
  const remedy =
    "failure" in listed && mesh?.sharesFile === false
      ? `, but the mesh may still accept one (${listed.failure.message}): run this command again once it is reachable`
      : ': see "taskmesh tokens list"';
  const places = "failure" in listed ? `${file} has no` : `neither the mesh nor ${file} has a`;
  return new ExitError(`${places} token for ${name}${remedy}`);
}

function reportUnconfirmed(followers: readonly string[], verb: "accept" | "reject"): void {
  for (const follower of followers)
    printError(
      `not yet in effect on ${follower}, which did not respond: it may ${verb} the token until it reaches the leader`,
    );
}

function createToken(
  name: string,
  { role, days }: TokensOptions,
): { token: string; entry: StoredToken } {
  const grants = grantsOf(role);
  const { token, record } = newToken();
  const nowMs = Date.now();
  const expiry =
    days === undefined ? {} : { expiresAt: new Date(nowMs + days * DAY_MS).toISOString() };
  return {
    token,
    entry: { name, ...record, grants, createdAt: new Date(nowMs).toISOString(), ...expiry },
  };
}

function grantsOf(texts: readonly string[]): readonly Grant[] {
  const grants = texts.map((text) => {
    const grant = parseGrant(text);
    if (grant !== undefined) return grant;
    throw usageError(`--role ${text}: expected one of ${ROLES.join(", ")}`);
  });
  const problem = grantsErrorOf(grants);
  if (problem === undefined) return grants;
  throw usageError(`--role ${texts.join(" --role ") || "is missing: it"} ${problem}`);
}

/** Replaces an existing file only if it holds a token that the mesh has revoked. */
function writeSecret(to: string, secret: string, listed: Listed): void {
  try {
    const previousId = existsSync(to) ? tokenIdIn(readFileSync(to, "utf8")) : undefined;
    if (
      previousId !== undefined &&
      !("failure" in listed) &&
      listed.revokedIds.includes(previousId)
    ) {
      replaceFile(to, () => `${secret}\n`);
      return;
    }
    createSecretFile(to, `${secret}\n`);
  } catch (error) {
    throw new ExitError(
      `${to} cannot be written (${errorCodeOf(error)}): delete it, or choose another file`,
    );
  }
}

/** Undefined unless the text is exactly one token or connection string. */
function tokenIdIn(text: string): string | undefined {
  return tokenIdOf(/^taskmesh:\/\/:([^@]+)@\S+\s*$/.exec(text)?.[1] ?? text.trim());
}

/** The config of a machine or a gateway can lack the other nodes' addresses, so this prefers those of the mesh. */
async function reachableString(
  { loaded, mesh, isReadOnly }: Target,
  listed: Listed,
  token: string,
): Promise<string> {
  const { config } = loaded;
  const knowsNodes = isAdminFolder(loaded) || (mesh?.sharesFile && !isReadOnly);
  if (mesh === undefined || knowsNodes === true || "failure" in listed)
    return connectionStringOf(loaded, token);
  const cluster = await mesh.call("getCluster", { withoutCounts: true });
  if ("failure" in cluster)
    throw new ExitError(`the nodes' addresses are unknown: ${cluster.failure.message}`);
  const addresses = cluster.members.map(({ address }) => address);
  const local = addresses.find((address) => isLoopback(toHostPort(address).host));
  const servesNetwork = !isLoopback(config.nodes.host) || !isLoopback(config.gateway.host);
  if (local !== undefined && isReadOnly && servesNetwork)
    throw new ExitError(
      `other machines cannot reach the node at ${local}: set its nodes.advertise.host, or omit --connection-string`,
    );
  return connectionStringOf(loaded, token, addresses);
}

/** Only for a terminal: a script that captures the token would write this to its log. */
async function offerConnectionString(target: Target, listed: Listed, token: string): Promise<void> {
  try {
    printError(environmentLine(await reachableString(target, listed, token)));
  } catch (error) {
    // The certificates may not have been created yet.
    if (exitLineOf(error) === undefined) throw error;
  }
}
