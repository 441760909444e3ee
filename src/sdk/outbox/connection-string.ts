// Reads a PostgreSQL connection string as libpq does. The parser of `pg` supports only one host, and gives the
// SSL modes other meanings. No message here quotes the string, because it can contain a password.
import { existsSync, readFileSync, statSync } from "node:fs";
import { homedir, userInfo } from "node:os";
import path from "node:path";
import { unescape } from "node:querystring";
import { checkServerIdentity, type ConnectionOptions, type SecureVersion } from "node:tls";

/** The parameters that have an effect, with the environment variables that provide their defaults. */
const VARIABLES = {
  host: "PGHOST",
  hostaddr: "PGHOSTADDR",
  port: "PGPORT",
  dbname: "PGDATABASE",
  user: "PGUSER",
  password: "PGPASSWORD",
  passfile: "PGPASSFILE",
  service: "PGSERVICE",
  options: "PGOPTIONS",
  application_name: "PGAPPNAME",
  connect_timeout: "PGCONNECT_TIMEOUT",
  target_session_attrs: "PGTARGETSESSIONATTRS",
  channel_binding: "PGCHANNELBINDING",
  gssencmode: "PGGSSENCMODE",
  sslmode: "PGSSLMODE",
  sslnegotiation: "PGSSLNEGOTIATION",
  sslrootcert: "PGSSLROOTCERT",
  sslcrl: "PGSSLCRL",
  sslcert: "PGSSLCERT",
  sslkey: "PGSSLKEY",
  sslpassword: undefined,
  ssl_min_protocol_version: "PGSSLMINPROTOCOLVERSION",
  ssl_max_protocol_version: "PGSSLMAXPROTOCOLVERSION",
} as const;

type ConnectionParameters = Readonly<Partial<Record<keyof typeof VARIABLES, string>>>;
type Pair = readonly [name: string, value: string];

/** For each SSL mode, whether each attempt uses TLS. "no-verify" is an extension of `pg`. */
const TLS_ATTEMPTS: Readonly<Record<string, readonly boolean[]>> = {
  disable: [false],
  allow: [false, true],
  prefer: [true, false],
  require: [true],
  "verify-ca": [true],
  "verify-full": [true],
  "no-verify": [true],
};
/** The SSL mode for each value of `ssl`. libpq has only "true"; the others are extensions of `pg`. */
const SSL_ALIASES: Readonly<Record<string, string>> = {
  true: "require",
  1: "verify-full",
  0: "disable",
};
const TLS_VERSIONS = ["TLSv1", "TLSv1.1", "TLSv1.2", "TLSv1.3"];
const CHOICES = {
  sslmode: Object.keys(TLS_ATTEMPTS),
  sslnegotiation: ["postgres", "direct"],
  channel_binding: ["disable", "prefer", "require"],
  gssencmode: ["disable", "prefer"],
  target_session_attrs: ["any", "read-write", "primary", "prefer-standby"],
  ssl_min_protocol_version: TLS_VERSIONS,
  ssl_max_protocol_version: TLS_VERSIONS,
};
/** Ignoring these would skip a security check. Other parameters are ignored, because ORMs add their own. */
const UNSUPPORTED = ["require_auth", "requirepeer", "requiressl", "sslcrldir"];

const DEFAULT_PORT = "5432";
const DEFAULT_SOCKET_FOLDER = process.platform === "linux" ? "/var/run/postgresql" : "/tmp";

/** An @ in the database name is rejected: it is usually the end of a password that contains a slash. */
const URL_PARTS =
  /^postgres(?:ql)?:\/\/(?:([^:/]*)(?::([^/]*))?@)?([^/?@]*)(?:\/([^@?]*))?(?:\?(.*))?$/;
const HOST_AND_PORT = /^(?:\[(.+)\]|([^:]*))(?::(.*))?$/;
const KEYWORD_AND_VALUE = /\s*(\w+)\s*=\s*(?:'((?:\\.|[^\\'])*)'|(?!')((?:\\.|[^\\\s])*))\s*/gy;
const SYNTAX_RULE =
  "must look like postgresql://user:password@host:5432/database; percent-encode /, ? and @ in each part";

export interface Server {
  /** The name that the certificate and the password file must match. */
  readonly name: string;
  /** A host, or the directory of a Unix socket. */
  readonly address: string;
  readonly port: number;
  /** Whether each attempt uses TLS. */
  readonly tlsAttempts: readonly boolean[];
}

export interface ConnectionSettings {
  readonly parameters: ConnectionParameters;
  /** In the order in which they are tried. */
  readonly servers: readonly Server[];
}

/** @throws Error with a message that follows the name of the option */
export function parseConnectionString(text: unknown): ConnectionSettings {
  if (typeof text !== "string" || text === "") throw new Error(SYNTAX_RULE);
  const explicit = urlPairs(text.trim()) ?? keywordPairs(text);
  const defaults = Object.entries(VARIABLES).map(([name, variable]): Pair => [
    name,
    (variable && process.env[variable]) ?? "",
  ]);
  const given = merge(defaults, servicePairs(merge(defaults, explicit)["service"]), explicit);
  for (const [name, choices] of Object.entries(CHOICES)) {
    if (given[name] !== undefined && !choices.includes(given[name]))
      throw new Error(`has an unsupported ${name}; use one of: ${choices.join(", ")}`);
  }
  const unsupported = UNSUPPORTED.find((name) => name in given);
  if (unsupported !== undefined)
    throw new Error(`has the unsupported parameter ${unsupported}; remove it`);
  if (!/^-?\d{1,6}$/.test(given["connect_timeout"] ?? "0"))
    throw new Error("has an invalid connect_timeout; use whole seconds, at most 999999");
  const user = given["user"] ?? process.env["USER"] ?? userInfo().username;
  const impliesTls = given["sslrootcert"] === "system" || given["sslnegotiation"] === "direct";
  const parameters = {
    user,
    dbname: user,
    sslmode: impliesTls ? "verify-full" : "prefer",
    ...given,
  };
  return { parameters, servers: serversOf(parameters, TLS_ATTEMPTS[parameters.sslmode] ?? []) };
}

/** The last value of each name wins. An empty value counts as omitted. */
function merge(...sources: readonly (readonly Pair[])[]): Record<string, string> {
  return Object.fromEntries(sources.flat().filter(([, value]) => value !== ""));
}

function urlPairs(text: string): Pair[] | undefined {
  const parts = URL_PARTS.exec(text);
  if (parts === null) return undefined;
  const [, user = "", password = "", authority = "", dbname = "", query = ""] = parts;
  const hosts = authority.split(",").map((one) => HOST_AND_PORT.exec(one));
  const host = hosts.map((match) => match?.[1] ?? match?.[2]).join();
  const port = hosts.map((match) => match?.[3]).join();
  const pairs: Pair[] = Object.entries({ user, password, host, port, dbname });
  for (const [name, value] of query.split("&").map(splitPair)) {
    if (name.includes("@")) throw new Error(SYNTAX_RULE);
    // An explicit sslmode takes precedence.
    if (name === "ssl") pairs.unshift(["sslmode", SSL_ALIASES[value] ?? value]);
    // URLSearchParams writes the spaces between options as plus signs, which `pg` accepts.
    else pairs.push([name, name === "options" ? value.replaceAll("+", " ") : value]);
  }
  return pairs.map(([name, value]) => [unescape(name), unescape(value)]);
}

function keywordPairs(text: string): Pair[] {
  if (text.replace(KEYWORD_AND_VALUE, "") !== "") throw new Error(SYNTAX_RULE);
  return [...text.matchAll(KEYWORD_AND_VALUE)].map(([, name = "", quoted, bare = ""]) => [
    name,
    removeBackslashes(quoted ?? bare),
  ]);
}

function servicePairs(service: string | undefined): Pair[] {
  if (service === undefined) return [];
  const file = process.env["PGSERVICEFILE"] ?? path.join(homedir(), ".pg_service.conf");
  const sections = readIfExists(file)?.split(/^\s*\[/m);
  const section = sections?.find((one) => one.startsWith(`${service}]`));
  if (section === undefined) throw new Error(`names a service that is not defined in ${file}`);
  return section.split("\n").map((line) => splitPair(line.trim()));
}

function serversOf(
  { host, hostaddr, port = "" }: ConnectionParameters,
  tlsAttempts: readonly boolean[],
): Server[] {
  const names = (host ?? hostaddr ?? "").split(",");
  const addresses = hostaddr?.split(",") ?? names;
  const ports = port.includes(",") ? port.split(",") : names.map(() => port);
  if (addresses.length !== names.length || ports.length !== names.length)
    throw new Error("must list as many values in port and hostaddr as in host");
  return names.flatMap((name, index) => {
    const number = Number(firstNonEmpty(ports[index], DEFAULT_PORT));
    if (!Number.isInteger(number) || number < 1 || number > 65_535)
      throw new Error(`has a port that is not 1 to 65535, and ${SYNTAX_RULE}`);
    const given = firstNonEmpty(addresses[index], name);
    // Without a host, `pg` uses localhost and libpq a socket.
    return (given === undefined ? ["localhost", DEFAULT_SOCKET_FOLDER] : [given]).map(
      (address) => ({
        name: firstNonEmpty(name, given) ?? "localhost",
        address,
        port: number,
        tlsAttempts: address.startsWith("/") ? [false] : tlsAttempts,
      }),
    );
  });
}

/** Reads the files for each connection, so that renewed certificates need no restart. */
export function tlsOptionsOf(
  parameters: ConnectionParameters,
  { name }: Server,
): ConnectionOptions {
  const { sslmode, sslrootcert } = parameters;
  const read = (file: string | undefined, defaultName: string): string | undefined =>
    readIfExists(file ?? path.join(homedir(), ".postgresql", defaultName));
  const usesSystemCas = sslrootcert === "system";
  const ca = usesSystemCas ? undefined : read(sslrootcert, "root.crt");
  const mustVerify = sslmode === "verify-ca" || sslmode === "verify-full" || usesSystemCas;
  if (ca === "" || (mustVerify && ca === undefined && sslrootcert !== undefined && !usesSystemCas))
    throw new Error("the sslrootcert file is missing or empty");
  // Anyone can get a certificate from a public CA, so it proves nothing without the name.
  const checksName = sslmode === "verify-full" || ca === undefined;
  const cert = read(parameters.sslcert, "postgresql.crt");
  return {
    ca,
    crl: ca && read(parameters.sslcrl, "root.crl"),
    cert,
    key: cert && read(parameters.sslkey, "postgresql.key"),
    passphrase: parameters.sslpassword,
    minVersion: parameters.ssl_min_protocol_version as SecureVersion | undefined,
    maxVersion: parameters.ssl_max_protocol_version as SecureVersion | undefined,
    rejectUnauthorized: mustVerify || (ca !== undefined && sslmode !== "no-verify"),
    checkServerIdentity(_address, certificate) {
      // Unlike Node.js, libpq also accepts an IP address as the common name.
      const isCommonName =
        certificate.subjectaltname === undefined && certificate.subject.CN === name;
      return checksName && !isCommonName ? checkServerIdentity(name, certificate) : undefined;
    },
  };
}

/** @throws Error if neither the parameters nor the password file has a password */
export function passwordOf(parameters: ConnectionParameters, { name, port }: Server): string {
  const { password, passfile = path.join(homedir(), ".pgpass"), dbname, user } = parameters;
  if (password !== undefined) return password;
  const isPrivate = existsSync(passfile) && (statSync(passfile).mode & 0o077) === 0;
  const wanted = [name === DEFAULT_SOCKET_FOLDER ? "localhost" : name, String(port), dbname, user];
  for (const line of isPrivate ? readFileSync(passfile, "utf8").split(/\r?\n/) : []) {
    const fields = line.match(/(?:\\.|[^:])+/g)?.map(removeBackslashes) ?? [];
    const matches = wanted.every((value, index) => [value, "*"].includes(fields[index]));
    if (matches && fields[4] !== undefined) return fields[4];
  }
  throw new Error(
    "a password is required; put it in the URL, PGPASSWORD or a ~/.pgpass with mode 0600",
  );
}

function splitPair(text: string): Pair {
  const [name = "", ...rest] = text.split("=");
  return [name, rest.join("=")];
}

function removeBackslashes(text: string): string {
  return text.replace(/\\(.)/g, "$1");
}

function firstNonEmpty(...values: readonly (string | undefined)[]): string | undefined {
  return values.find(Boolean);
}

function readIfExists(file: string): string | undefined {
  return existsSync(file) ? readFileSync(file, "utf8") : undefined;
}
