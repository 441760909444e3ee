// `taskmesh certs`: manages a private CA and the certificates of nodes, gateways and clients.
import path from "node:path";
import { Command } from "commander";
import type { Config } from "../../../platform/config/schema.js";
import { isHost, isWildcard } from "../../../contract/input/host-port.js";
import { baseCommand, type CommonOptions, incompleteConfigOf } from "../../context.js";
import { usageError } from "../../../tooling/exit.js";
import { paint, print, printOutput } from "../../terminal/output.js";
import { localNodes } from "../../../tooling/local-addresses.js";
import { table } from "../../terminal/table.js";
import { withProgress } from "../../terminal/progress.js";

export const DEFAULT_DAYS = 365;
const DEFAULT_FOLDER = "certs";
export const LOCAL_HOSTS = ["localhost", "127.0.0.1", "::1"];

interface CertsOptions extends CommonOptions {
  readonly folder?: string;
  readonly days: number;
  readonly host: readonly string[];
  readonly caOnly?: boolean;
  readonly newCa?: boolean;
  readonly dropOldCa?: boolean;
  readonly json?: boolean;
}

/** Options follow the subcommand name. */
export function certsCommand(): Command {
  return new Command("certs")
    .description("create and renew TLS certificates")
    .addCommand(
      issueCommand("init", "create a CA and certificates for the nodes, the gateway and a client")
        .option("--ca-only", "create only the CA")
        .action(init),
    )
    .addCommand(
      issueCommand("node", "create node certificates")
        .argument("<ids...>", "node IDs")
        .action((ids: string[], options: CertsOptions) => issue("node", ids, options)),
    )
    .addCommand(
      issueCommand("gateway", "create the gateway certificate").action((options: CertsOptions) =>
        issue("gateway", ["gateway"], options),
      ),
    )
    .addCommand(
      issueCommand("client", "create a certificate for the CLI or a named client")
        .argument("[name]", "client name", "client")
        .action((name: string, options: CertsOptions) => issue("client", [name], options)),
    )
    .addCommand(
      folderCommand("renew", "renew all certificates in the directory")
        .option("--new-ca", "only add a new CA, trusted alongside the previous one")
        .option("--drop-old-ca", "trust only the newest CA")
        .action(renew),
    )
    .addCommand(
      folderCommand("show", "list certificates and their expiry dates")
        .option("--json", "print as JSON")
        .action(show),
    );
}

function folderCommand(name: string, description: string): Command {
  return baseCommand(name, description)
    .option("--folder <folder>", "certificate directory (default: tls.folder, or certs)")
    .integer("--days <days>", "validity period", 1, 3_650, DEFAULT_DAYS);
}

function issueCommand(name: string, description: string): Command {
  const collect = (host: string, hosts: readonly string[]): string[] => {
    if (isHost(host) && !isWildcard(host)) return [...hosts, host];
    throw usageError(`--host ${host}: expected a host name or an IP address`);
  };
  return folderCommand(name, description).option(
    "--host <host>",
    "host name or IP address that clients connect to (repeatable)",
    collect,
    [],
  );
}

async function openFolder(options: CertsOptions, config: Config) {
  const { CertificateFolder } = await import("../../../security/tls/certificate-folder.js");
  const folder = path.resolve(options.folder ?? config.tls.folder ?? DEFAULT_FOLDER);
  return new CertificateFolder(folder, config.mesh);
}

async function init(options: CertsOptions): Promise<void> {
  const { config } = incompleteConfigOf(options);
  const { mesh } = config;
  const certificates = await openFolder(options, config);
  const { folder } = certificates;
  await certificates.init();
  print(`${paint("green", "created")} a CA for mesh ${mesh} in ${folder}`);
  print("anyone with ca.key can impersonate a node: keep it off node and gateway machines");
  if (options.caOnly === true) return;
  const issueOne = (role: "node" | "gateway" | "client", name: string): Promise<string> =>
    certificates.issue({ mesh, role, name }, hostsOf(role, config, options), options.days);
  const nodes = localNodes(config);
  let done = 0;
  await withProgress(
    () => ({ text: "nodes have certificates", done, total: nodes.length }),
    async () => {
      for (const { id } of nodes) {
        await issueOne("node", id);
        done += 1;
      }
    },
  );
  for (const role of ["gateway", "client"] as const) await issueOne(role, role);
  print(
    `${nodes.length} ${nodes.length === 1 ? "node" : "nodes"}, the gateway and a client have certificates`,
  );
  if (config.tls.folder !== folder) print(`now set tls.folder, or TASKMESH_TLS_FOLDER=${folder}`);
}

async function issue(
  role: "node" | "gateway" | "client",
  names: readonly string[],
  options: CertsOptions,
): Promise<void> {
  const { CERTIFIED_NAME } = await import("../../../security/tls/identity.js");
  const invalidName = names.find((name) => !CERTIFIED_NAME.test(name));
  if (invalidName !== undefined) {
    const rule =
      "1 to 63 characters from a-z, A-Z, 0-9, ., _ and -, starting with a letter or a digit";
    throw usageError(`${invalidName} is not a valid ${role} name: use ${rule}`);
  }
  const { config } = incompleteConfigOf(options);
  const certificates = await openFolder(options, config);
  for (const name of names) {
    const identity = { mesh: config.mesh, role, name };
    const file = await certificates.issue(identity, hostsOf(role, config, options), options.days);
    print(`${paint("green", "created")} ${path.join(certificates.folder, file)} and its key`);
  }
}

/** Nodes and gateways are identified by role. The host names are for clients that verify only the name. */
function hostsOf(role: string, { mesh, nodes, gateway }: Config, { host }: CertsOptions): string[] {
  if (role === "client") return [...host];
  const listenHosts = role === "node" ? [nodes.host, nodes.advertise.host ?? ""] : [gateway.host];
  const specificHosts = listenHosts.filter((one) => one !== "" && !isWildcard(one));
  return [...host, ...specificHosts, `${role}.${mesh}`, ...LOCAL_HOSTS];
}

async function renew(options: CertsOptions): Promise<void> {
  const certificates = await openFolder(options, incompleteConfigOf(options).config);
  if (options.newCa === true) {
    await certificates.addAuthority();
    print("created a new CA and added it to ca.crt alongside the previous one");
    print("copy ca.crt to every machine, wait 10 s, then run: taskmesh certs renew");
  } else if (options.dropOldCa === true) {
    certificates.dropOldAuthorities();
    print("ca.crt now contains only the newest CA: copy it to every machine");
  } else {
    const files = await withProgress("renewing certificates", () =>
      certificates.renew(options.days),
    );
    print(`renewed ${files.join(", ")}: processes that use these files reload them within 10 s`);
  }
}

async function show(options: CertsOptions): Promise<void> {
  const { validityWarning, formatDuration } =
    await import("../../../security/tls/certificate-files.js");
  const certificates = (await openFolder(options, incompleteConfigOf(options).config)).list();
  const nowMs = Date.now();

  const entries = certificates.map(({ file, identity, hosts, validity, isOfNewestCa }) => {
    const expiresAt = new Date(validity.toMs).toISOString();
    return { file, ...identity, hosts, expiresAt, isOfNewestCa };
  });

  const rows = certificates.map(({ file, identity, validity }) => [
    file,
    `${identity.role} ${identity.name}`,
    validityWarning("it", validity, nowMs) ?? `valid for ${formatDuration(validity.toMs - nowMs)}`,
  ]);
  printOutput(options, { certificates: entries }, () => table(["FILE", "WHO", "VALIDITY"], rows));
}
