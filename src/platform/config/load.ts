// Loads the configuration from the file, the environment and defaults, and validates it as a whole. All errors
// are reported together.
import { existsSync, readFileSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { containsSecret, hideSecrets } from "../../contract/input/secret-text.js";
import { decodeUserFile } from "../../contract/input/text-rule.js";
import { type Environment, type Override, readEnvironment } from "./environment.js";
import { ConfigError, type ConfigFault } from "./errors.js";
import { explainIssue, type SourceOf, valueAt } from "./explain.js";
import { JsonSyntaxError, parseJson, type Position } from "./json-source.js";
import { type Config, configSchema, incompleteConfigSchema } from "./schema.js";
import { LOCAL_DEFAULTS } from "./local-defaults.js";

/** Name of the config file. */
export const CONFIG_FILE = "cluster.config.json";

export interface LoadOptions {
  /** File to read; it must exist. Default: TASKMESH_CONFIG, else the first found. */
  readonly file?: string | undefined;
  /** Default: process.env. */
  readonly env?: Environment;
  /** Default: process.cwd(). */
  readonly cwd?: string;
  /** Command-line settings, which override the environment. Default: none. */
  readonly flags?: readonly Override[];
  /** Package directory, the last place searched for a file. Default: this package's. */
  readonly packageRoot?: string;
  /** Skips cross-section validation, for commands that create the missing settings. Default: false. */
  readonly isIncomplete?: boolean;
  /** Whether unknown TASKMESH_ variables are ignored, unless they look misspelled. Default: false. */
  readonly allowsUnknownVariables?: boolean;
  /** Whether to use the defaults of `taskmesh up`. Default: false. */
  readonly isLocal?: boolean;
  /** Receives problems that do not prevent loading. */
  readonly onWarning?: ((warning: string) => void) | undefined;
}

export interface LoadedConfig {
  /** All file and directory paths in it are absolute. */
  readonly config: Config;
  /** The file that was read. Undefined if none was found. */
  readonly file: string | undefined;
  /** Returns the source of a setting's value. */
  readonly sourceOf: (path: readonly string[]) => ValueSource;
}

export interface ValueSource {
  readonly kind: "default" | "file" | "environment" | "flag";
  /** `file:line:column`, or the name of the variable or flag; undefined for a default. */
  readonly place?: string;
}

/** Settings that hold a file or directory path. */
const PATH_SETTINGS = [
  ["nodes", "dataDir"],
  ["backups", "folder"],
  ["worker", "handlers"],
  ["tls", "folder"],
  ["access", "tokensFile"],
  ["access", "meshTokenFile"],
  ["access", "auditFolder"],
  ["access", "jwt", "keysFile"],
  ["encryption", "keysFile"],
  ["gateway", "certificate"],
  ["gateway", "key"],
  ["redis", "ca"],
  ["redis", "certificate"],
  ["redis", "key"],
] as const;

interface FileContent {
  readonly file: string | undefined;
  readonly value: unknown;
  readonly positions: ReadonlyMap<string, Position>;
}

/**
 * Loads the configuration. The file is the first of `file`, TASKMESH_CONFIG, cluster.config.json in the working
 * directory, and the one in the package directory.
 *
 * Relative paths in the file resolve against its directory. Paths from the environment or flags, and defaults
 * without a file, resolve against the working directory. So does the data directory when the package's file is
 * the fallback.
 * @throws ConfigError listing every error in the file and the environment.
 */
export function loadConfig(options: LoadOptions = {}): LoadedConfig {
  const env = options.env ?? process.env;
  const cwd = options.cwd ?? process.cwd();
  const userFile = findUserFile(options, env, cwd);
  const root = options.packageRoot ?? fileURLToPath(new URL("../../..", import.meta.url));
  const content = readFile(userFile ?? configFileIn(root));
  const { overrides: variables, faults } = readEnvironment(env, options.allowsUnknownVariables);
  const overrides = [...variables, ...(options.flags ?? [])];
  let merged = content.value;
  for (const override of overrides) merged = setAt(merged, override.path, override.value);
  if (options.isLocal === true) merged = withLocalDefaults(merged);
  const schema = options.isIncomplete === true ? incompleteConfigSchema : configSchema;
  const parsed = schema.safeParse(merged);
  const sourceOf = faultSourceResolver(content, overrides, cwd);
  const schemaFaults = parsed.success
    ? []
    : parsed.error.issues.flatMap((issue) => explainIssue(issue, merged, sourceOf));
  const allFaults = [...schemaFaults, ...misplacedSecrets(merged, sourceOf), ...faults];
  if (!parsed.success || allFaults.length > 0) throw new ConfigError(allFaults);
  const config = withAbsolutePaths(parsed.data, content, overrides, cwd);
  const isDefaultDataDirectory =
    userFile === undefined && overrideOf(["nodes", "dataDir"], overrides) === undefined;
  const dataDir = isDefaultDataDirectory
    ? chooseDataDirectory(path.resolve(cwd, parsed.data.nodes.dataDir), config.nodes.dataDir)
    : config.nodes.dataDir;
  if (dataDir.split(path.sep).includes("node_modules")) {
    options.onWarning?.(
      `the data directory ${dataDir} is inside node_modules, which a reinstall deletes; move it and set TASKMESH_DATA or nodes.dataDir`,
    );
  }
  return {
    config: { ...config, nodes: { ...config.nodes, dataDir } },
    file: content.file,
    sourceOf: valueSourceResolver(content, overrides, cwd),
  };
}

/** Fills in the settings that differ under `taskmesh up`, unless they are set. */
export function withLocalDefaults(settings: unknown): unknown {
  return LOCAL_DEFAULTS.reduce(
    (result, { path: keys, value }) =>
      valueAt(result, keys) === undefined ? setAt(result, keys, value) : result,
    settings,
  );
}

/** Errors, logs and health reports quote paths, so a secret in place of one is rejected here. */
function misplacedSecrets(settings: unknown, sourceOf: SourceOf): ConfigFault[] {
  const tlsFiles = ["ca", "certificate", "key"].map((name) => ["tls", name]);
  return [...PATH_SETTINGS, ...tlsFiles].flatMap((keys) => {
    const value = valueAt(settings, keys);
    if (typeof value !== "string" || !containsSecret(value)) return [];
    const remedy = "write it to a file, and set the path of that file";
    return { source: sourceOf(keys), problem: "holds a key, token or password", remedy };
  });
}

function findUserFile(options: LoadOptions, env: Environment, cwd: string): string | undefined {
  const explicitFile =
    options.file ?? (env["TASKMESH_CONFIG"] === "" ? undefined : env["TASKMESH_CONFIG"]);
  return explicitFile === undefined ? configFileIn(cwd) : path.resolve(cwd, explicitFile);
}

function configFileIn(directory: string): string | undefined {
  const file = path.join(directory, CONFIG_FILE);
  return existsSync(file) ? file : undefined;
}

function readFile(file: string | undefined): FileContent {
  if (file === undefined) return { file, value: {}, positions: new Map() };
  const fault = (problem: string, remedy: string, position?: Position): ConfigError =>
    new ConfigError([{ source: formatLocation(hideSecrets(file), position), problem, remedy }]);
  let bytes: Buffer;
  try {
    bytes = readFileSync(file);
  } catch (error) {
    const reason = error instanceof Error && "code" in error ? String(error.code) : String(error);
    const problem = reason === "ENOENT" ? "no such file" : `cannot be read (${reason})`;
    throw fault(problem, "specify an existing file with --config");
  }
  const text = decodeUserFile(bytes);
  if (text === undefined) throw fault("is not valid UTF-8", "save it in UTF-8");
  try {
    return { file, ...parseJson(text) };
  } catch (error) {
    if (!(error instanceof JsonSyntaxError)) throw error;
    throw fault(`malformed JSON: ${error.message}`, "correct the syntax", error.position);
  }
}

// Returns a copy with one setting replaced. Non-objects are left for the schema to reject.
function setAt(input: unknown, keys: readonly string[], value: unknown): unknown {
  const [key, ...rest] = keys;
  if (key === undefined) return value;
  if (input !== undefined && (typeof input !== "object" || input === null)) return input;
  const child: unknown = input === undefined ? undefined : Reflect.get(input, key);
  return { ...input, [key]: setAt(child, rest, value) };
}

function faultSourceResolver(content: FileContent, overrides: readonly Override[], cwd: string) {
  return (keys: readonly string[]): string => {
    const override = overrideOf(keys, overrides);
    if (override !== undefined) return override.variable;
    const key = keys.join(".");
    if (content.file === undefined) return key;
    const file = displayPath(content.file, cwd);
    return `${formatLocation(file, content.positions.get(key))} ${key}`.trimEnd();
  };
}

function valueSourceResolver(content: FileContent, overrides: readonly Override[], cwd: string) {
  return (keys: readonly string[]): ValueSource => {
    const override = overrideOf(keys, overrides);
    if (override !== undefined) {
      const { variable } = override;
      return { kind: variable.startsWith("--") ? "flag" : "environment", place: variable };
    }
    const position = content.positions.get(keys.join("."));
    if (content.file === undefined || position === undefined) return { kind: "default" };
    return { kind: "file", place: formatLocation(displayPath(content.file, cwd), position) };
  };
}

function overrideOf(keys: readonly string[], overrides: readonly Override[]): Override | undefined {
  return overrides.findLast((candidate) =>
    candidate.path.every((key, index) => keys[index] === key),
  );
}

function displayPath(file: string, cwd: string): string {
  const relativePath = path.relative(cwd, file);
  return relativePath.startsWith("..") ? file : relativePath;
}

function formatLocation(file: string, position: Position | undefined): string {
  return position === undefined ? file : `${file}:${position.line}:${position.column}`;
}

function withAbsolutePaths(
  config: Config,
  content: FileContent,
  overrides: readonly Override[],
  cwd: string,
): Config {
  const fileFolder = content.file === undefined ? cwd : path.dirname(content.file);
  return PATH_SETTINGS.reduce<Config>((result, keys) => {
    const value = valueAt(result, keys);
    if (typeof value !== "string") return result;
    const folder = overrideOf(keys, overrides) === undefined ? fileFolder : cwd;
    return setAt(result, keys, path.resolve(folder, value)) as Config;
  }, config);
}

/** The default is in the working directory, unless the only existing mesh is in the package, as in a checkout. */
function chooseDataDirectory(inWorkingDirectory: string, inPackage: string): string {
  return containsMesh(inPackage) && !containsMesh(inWorkingDirectory)
    ? inPackage
    : inWorkingDirectory;
}

function containsMesh(directory: string): boolean {
  return existsSync(path.join(directory, "nodes"));
}
