// Prints what to do with the files that `taskmesh init` has written.
import path from "node:path";
import { CONNECTION_STRING_VARIABLE } from "../../contract/input/connection-string.js";
import { joinHostPort } from "../../contract/input/host-port.js";
import { shellQuote } from "../../contract/presentation.js";
import { CONFIG_FILE } from "../../platform/config/load.js";
import { toHostPort } from "../../platform/redis/endpoint.js";
import { readTokenFile } from "../../security/access/token-file.js";
import { formatPairs, paint, print } from "../terminal/output.js";
import type { Deployment } from "./deployment.js";
import type { Release } from "./kubernetes.js";
import {
  CHART_FOLDER,
  CONNECTION_ENV_FILE,
  CONNECTION_STRING_FILE,
  TOKENS_FILE,
} from "./machine-config.js";

export function printInstructions(deployment: Deployment, isRefreshed: boolean): void {
  const { admin, application, machines, retired } = deployment;
  const [first] = machines;
  if (first === undefined) return;
  const hasNewList = retired.length > 0 || machines.some(({ isNew }) => isNew);
  const keptText = (host: string): string => {
    if (isRefreshed) return `copy it to ${host} again; no restart is needed`;
    return hasNewList
      ? `${host} keeps running; copy the updated config there when convenient`
      : "unchanged";
  };
  section(
    `Mesh ${first.config.mesh}`,
    formatPairs([
      ...machines.map(({ folder, host, isNew }): [string, string] => [
        folder,
        isNew ? `copy it to ${host}, as /var/lib/taskmesh` : keptText(host),
      ]),
      ...retired.map(({ folder, host }): [string, string] => [
        folder,
        `unused: keep ${host} stopped`,
      ]),
      [application, "the connection string, and the same credentials as files"],
      [admin, "keep it off the servers: it has the CA key and the admin token"],
    ]),
  );
  const { nodes, gateway, redis } = first.config;
  const redisPorts = redis.supervised ? [redis.port, redis.sentinels.map(toHostPort)[0]?.port] : [];
  if (machines.some(({ isNew }) => isNew)) {
    section("Start each new machine, in any order", [
      `taskmesh server --config /var/lib/taskmesh/${CONFIG_FILE}`,
      "# or as a service:",
      "useradd --system --home-dir /var/lib/taskmesh taskmesh",
      "cp /var/lib/taskmesh/taskmesh.service /etc/systemd/system/",
      "systemctl enable --now taskmesh",
      `# Machines call each other on ${[nodes.grpcPort, ...redisPorts].join(", ")}. Clients call ${nodes.grpcPort} and ${gateway.port}.`,
    ]);
  }
  const url = `https://${joinHostPort(first.host, gateway.port)}`;
  section("Check the mesh from here", [
    ...adminVariables(admin),
    `taskmesh status --wait-ready    # or log in at ${url} with that token`,
  ]);
  printConnection(deployment);
}

export function printRelease(release: Release): void {
  const { name, namespace, valuesFile, secretsFile, admin, application, hasToken } = release;
  section(
    `Mesh ${name}`,
    formatPairs([
      [valuesFile, "the chart's values"],
      [secretsFile, "its secret values: keep them out of version control"],
      [application, "the connection string, and the same credentials as files"],
      [admin, "keep it out of the cluster: it has the CA key and the admin token"],
    ]),
  );
  section("Install or update it", [
    `helm upgrade --install ${name} ${shellQuote(CHART_FOLDER)} \\`,
    `  --namespace ${namespace} --create-namespace --wait --timeout 15m \\`,
    `  -f ${shellQuote(valuesFile)} -f ${shellQuote(secretsFile)}`,
  ]);
  section("Check the mesh from here", [
    `kubectl --namespace ${namespace} port-forward service/${name} 5000 50051 &`,
    ...adminVariables(admin),
    "taskmesh status",
  ]);
  if (hasToken) {
    section("Connect an application: Node.js, Python, BullMQ and Celery all read this Secret", [
      `envFrom: [{ secretRef: { name: ${name}-connection } }]`,
    ]);
  } else printConnection(release);
  if (release.hasMonitoringToken) return;
  section(
    "The PodMonitor has no valid token. To create one, run this command and then init again",
    [
      `taskmesh tokens add prometheus --role monitor --to ${shellQuote(path.resolve(admin, "prometheus.token"))}`,
    ],
  );
}

function adminVariables(admin: string): string[] {
  return [
    `export TASKMESH_CONFIG=${shellQuote(path.resolve(admin, CONFIG_FILE))}`,
    `export TASKMESH_TOKEN_FILE=${shellQuote(path.resolve(admin, "admin.token"))}`,
  ];
}

export function printPodRotation(namespace: string, directory: string): void {
  const refresh = `taskmesh init --kubernetes ${namespace} --out ${shellQuote(directory)} --refresh`;
  section("Replace the lost CA. After each step, run the Helm command and wait two minutes", [
    "1. Change nothing. The update revokes the lost admin token.",
    "2. Restart every application with the new Secret, or with a connection string that you create again.",
    "   Older strings lack the new CA, so step 3 would disconnect them.",
    `3. taskmesh certs renew && ${refresh}`,
    `4. taskmesh certs renew --drop-old-ca && ${refresh}`,
    "5. The lost folder also held the applications' former token: revoke it with taskmesh tokens remove.",
  ]);
}

function printConnection({ admin, application, hasToken }: Deployment | Release): void {
  const file = shellQuote(path.resolve(application, CONNECTION_STRING_FILE));
  if (hasToken) {
    section("Connect an application: Node.js, Python, BullMQ and Celery all read this secret", [
      `export ${CONNECTION_STRING_VARIABLE}="$(cat ${file})"`,
      `# or for an environment file, the quoted line in ${path.join(application, CONNECTION_ENV_FILE)}`,
    ]);
    return;
  }
  // The name stays taken if the token has expired, or was replaced on a machine.
  const takenNames = new Set(readTokenFile(path.join(admin, TOKENS_FILE)).map(({ name }) => name));
  let name = "application";
  for (let number = 2; takenNames.has(name); number += 1) name = `application-${number}`;
  section(`${application} has no valid token: it was revoked or has expired. To create one`, [
    `taskmesh tokens add ${name} --role operate --connection-string --to ${file}`,
  ]);
}

function section(title: string, lines: readonly string[]): void {
  print(paint("bold", title));
  for (const line of lines) print(`  ${line}`);
  print();
}

export function printRotation({ machines, application }: Deployment, directory: string): void {
  const hosts = machines.map(({ host }) => host).join(" ");
  const refresh = `taskmesh init ${hosts} --out ${shellQuote(directory)} --refresh`;
  section("Replace the lost CA, in this order, with TASKMESH_CONFIG set as above", [
    "1. Copy each machine's folder to it. That revokes the lost admin token. Wait 10 s, then start any new machine.",
    `2. Give every application the new connection string or files in ${application}. Its current token stays valid.`,
    `3. taskmesh certs renew && ${refresh}`,
    "   Copy the machines' folders again, and wait 10 s.",
    `4. taskmesh certs renew --drop-old-ca && ${refresh}`,
    "   Copy the machines' folders, and update the applications again.",
  ]);
}
