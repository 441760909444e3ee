// `taskmesh keys`: creates, lists, rotates and removes the keys for encryption at rest.
import path from "node:path";
import { Command } from "commander";
import { baseCommand, type CommonOptions, incompleteConfigOf } from "../../context.js";
import { ExitError } from "../../../tooling/exit.js";
import { paint, print, printError, printOutput } from "../../terminal/output.js";
import { table } from "../../terminal/table.js";

const DEFAULT_FILE = "keys.json";

interface KeysOptions extends CommonOptions {
  readonly file?: string;
  readonly standby?: boolean;
  readonly json?: boolean;
}

/** Options follow the subcommand name. */
export function keysCommand(): Command {
  return new Command("keys")
    .description("create and rotate encryption keys; for concurrency keys, see `key`")
    .addCommand(
      fileCommand("new", "create and activate a key; older keys still decrypt")
        .option("--standby", "use the key only for decryption until `keys use` activates it")
        .action(add),
    )
    .addCommand(
      fileCommand("use", "activate a key for encryption; every node must already have it")
        .argument("<id>", "key ID")
        .action(use),
    )
    .addCommand(
      fileCommand("list", "list keys; the first is used for encryption")
        .option("--json", "print as JSON")
        .action(list),
    )
    .addCommand(
      fileCommand("remove", "remove a key; data encrypted with it becomes permanently unreadable")
        .argument("<id>", "key ID")
        .action(remove),
    );
}

function fileCommand(name: string, description: string): Command {
  return baseCommand(name, description).option(
    "--file <file>",
    `key file (default: encryption.keysFile, or ${DEFAULT_FILE})`,
  );
}

async function add(options: KeysOptions): Promise<void> {
  const { updateKeyFile, newKey } = await import("../../../security/encryption/key-file.js");
  const file = fileOf(options);
  const created = newKey(Date.now());
  updateKeyFile(file, (keys) =>
    options.standby === true ? [...keys, created] : [created, ...keys],
  );
  print(created.id);
  if (incompleteConfigOf(options).config.encryption.keysFile !== file) {
    printError(`now set encryption.keysFile, or TASKMESH_ENCRYPTION_KEYS_FILE=${file}`);
  }
}

async function use(id: string, options: KeysOptions): Promise<void> {
  const { updateKeyFile } = await import("../../../security/encryption/key-file.js");
  const file = fileOf(options);
  updateKeyFile(file, (keys) => {
    const key = keys.find((one) => one.id === id);
    if (key === undefined) throw keyNotFound(file, id);
    return [key, ...keys.filter((one) => one !== key)];
  });
  print(`${paint("green", id)} is now the active encryption key`);
}

async function list(options: KeysOptions): Promise<void> {
  const { readKeyFile } = await import("../../../security/encryption/key-file.js");
  const keys = readKeyFile(fileOf(options)).map(({ id, createdAt = null }, index) => {
    return { id, createdAt, encrypts: index === 0 };
  });
  const rows = keys.map(({ id, createdAt, encrypts }) => [
    id,
    createdAt?.slice(0, 10) ?? "",
    encrypts ? "encrypts and decrypts" : "decrypts",
  ]);
  printOutput(options, { keys }, () => table(["KEY", "SINCE", "USAGE"], rows));
}

async function remove(id: string, options: KeysOptions): Promise<void> {
  const { updateKeyFile } = await import("../../../security/encryption/key-file.js");
  const file = fileOf(options);
  updateKeyFile(file, (keys) => {
    const others = keys.filter((one) => one.id !== id);
    if (others.length === keys.length) throw keyNotFound(file, id);
    if (keys[0]?.id !== id) return others;
    throw new ExitError(`${id} is the active encryption key: create another first ("keys new")`);
  });
  print(`${paint("green", "removed")} the key ${id}`);
}

function keyNotFound(file: string, id: string): ExitError {
  return new ExitError(`${file} has no key ${id}: see "taskmesh keys list"`);
}

function fileOf(options: KeysOptions): string {
  return path.resolve(
    options.file ?? incompleteConfigOf(options).config.encryption.keysFile ?? DEFAULT_FILE,
  );
}
