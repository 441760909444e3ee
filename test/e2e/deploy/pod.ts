// Runs a pod from the manifests as a local process, with its command, environment and config, on free loopback
// ports. Probes and stops it as the kubelet does.
import { type ChildProcess, spawn } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { Agent, fetch } from "undici";
import { parseAllDocuments } from "yaml";
import { callOnce, methodNamed } from "../../../src/cli/connect/grpc-call.js";
import {
  cli,
  type ProcessResult,
  waitForExit,
  packageRoot,
  plainEnvironment,
  startCli,
} from "../../support/built-cli.js";
import { runProgram } from "../../support/run-program.js";

const KUBERNETES = path.join(packageRoot, "deploy/kubernetes");
const PROBE_TIMEOUT_MS = 1_000;
/** The kubelet does not verify certificates. */
const KUBELET_AGENT = new Agent({ connect: { rejectUnauthorized: false } });

interface Probe {
  /** Null in a patch that removes it. */
  readonly grpc?: { readonly port: number; readonly service?: string } | null;
  readonly httpGet?: { readonly path: string; readonly scheme?: string };
  readonly exec?: { readonly command: readonly string[] };
}
const PROBES = ["startupProbe", "livenessProbe", "readinessProbe"] as const;
type ProbeName = (typeof PROBES)[number];

interface Variable {
  readonly name: string;
  readonly value?: string;
  readonly valueFrom?: {
    readonly fieldRef?: { readonly fieldPath: string };
    readonly secretKeyRef?: { readonly name: string; readonly key: string };
  };
}

interface Container extends Readonly<Partial<Record<ProbeName, Probe>>> {
  readonly args?: readonly string[];
  readonly command?: readonly string[];
  readonly env?: readonly Variable[];
  readonly lifecycle?: { readonly preStop: { readonly exec: { readonly command: string[] } } };
}

interface PodSpec {
  readonly terminationGracePeriodSeconds: number;
  readonly containers: readonly Container[];
}

interface Workload {
  readonly kind: string;
  readonly spec: { readonly template: { readonly spec: PodSpec } };
}

export interface PodOptions {
  /** The file with its StatefulSet or Deployment, relative to deploy/kubernetes. */
  readonly file: string;
  /**
   * Enables certificates and tokens, as in production. `patch` is the overlay's patch, and `folder` holds the
   * secrets under their mount paths.
   */
  readonly secured?: { readonly patch: string; readonly folder: string };
  readonly name: string;
  /** The port to listen on. */
  readonly port: number;
  readonly redis: { readonly url: string; readonly password: string };
  /** Overrides for the pod's environment, such as local ports. */
  readonly settings: Readonly<Record<string, string>>;
}

export class Pod {
  readonly #folder = mkdtempSync(path.join(tmpdir(), "taskmesh-pod-"));
  readonly #options: PodOptions;
  readonly #spec: PodSpec;
  readonly #container: Container;
  readonly #child: ChildProcess;
  readonly #exited: Promise<ProcessResult>;

  constructor(options: PodOptions) {
    this.#options = options;
    const { file, secured } = options;
    this.#spec = podSpecOf(file);
    this.#container = containerOf(file);
    if (secured !== undefined) {
      this.#container = applyPatch(this.#container, containerOf(secured.patch));
    }
    this.#child = this.#start(this.#container);
    this.#exited = waitForExit(this.#child);
  }

  /** Whether the probe currently succeeds. */
  async passes(probe: ProbeName): Promise<boolean> {
    const { grpc, httpGet, exec } = this.#container[probe] ?? {};
    const address = `127.0.0.1:${this.#options.port}`;
    try {
      if (exec !== undefined) {
        return (await cli(exec.command.slice(1), this.#environment())).code === 0;
      }
      if (httpGet !== undefined) {
        const { scheme = "HTTP", path: file } = httpGet;
        const url = `${scheme.toLowerCase()}://${address}${file}`;
        return (await fetch(url, { dispatcher: KUBELET_AGENT })).ok;
      }
      const method = methodNamed("grpc.health.v1.Health/Check");
      const response = await callOnce(
        { address },
        method,
        { service: grpc?.service ?? "" },
        PROBE_TIMEOUT_MS,
      );
      return "status" in response && response.status === "SERVING";
    } catch {
      return false;
    }
  }

  /** Runs the preStop hook, sends SIGTERM, and kills the process if the grace period expires. */
  async stop(): Promise<ProcessResult> {
    const deadlineMs = Date.now() + this.#spec.terminationGracePeriodSeconds * 1_000;
    const [program, ...args] = this.#container.lifecycle?.preStop.exec.command ?? [];
    if (program !== undefined) await runProgram(program, args);
    this.#child.kill("SIGTERM");
    const timer = setTimeout(() => this.#child.kill("SIGKILL"), deadlineMs - Date.now());
    const exited = await this.#exited;
    clearTimeout(timer);
    return exited;
  }

  /** Kills the process and removes its data. */
  async remove(): Promise<void> {
    this.#child.kill("SIGKILL");
    await this.#exited;
    rmSync(this.#folder, { recursive: true, force: true, maxRetries: 5 });
  }

  /** The image's entrypoint is `tini -- taskmesh`, unless the pod has its own command. */
  #start({ command, args = [] }: Container): ChildProcess {
    const env = this.#environment();
    if (command === undefined) return startCli(args, env);
    const [program = "", ...rest] = command.slice(command.indexOf("--") + 1);
    return spawn(program, rest, {
      cwd: packageRoot,
      env: plainEnvironment(env),
      stdio: ["ignore", "pipe", "pipe"],
    });
  }

  #environment(): NodeJS.ProcessEnv {
    const { env = [] } = this.#container;
    const variables = env.map((one) => [one.name, this.#valueOf(one)] as const);
    return {
      ...Object.fromEntries(variables),
      // Set by the image.
      ...{ NODE_ENV: "production", TASKMESH_DATA: path.join(this.#folder, "data") },
      ...this.#options.settings,
    };
  }

  #valueOf({ name, value, valueFrom }: Variable): string {
    if (name === "TASKMESH_CONFIG") return this.#writeConfig();
    if (value !== undefined) return onLoopback(value);
    if (valueFrom?.secretKeyRef !== undefined) return this.#options.redis.password;
    switch (valueFrom?.fieldRef?.fieldPath) {
      case "metadata.name":
        return this.#options.name;
      case "status.podIP":
        return "127.0.0.1";
      default:
        throw new Error(`${name} takes its value from an unsupported source`);
    }
  }

  #writeConfig(): string {
    const { redis, secured } = this.#options;
    const file = path.join(this.#folder, "cluster.config.json");
    const overlay = secured === undefined ? "base" : "production";
    const text = readFileSync(path.join(KUBERNETES, overlay, "cluster.config.json"), "utf8");
    const localized = onLoopback(text).replaceAll(/"(\/(?:certificates|tokens)\b)/g, (_, mount) => {
      return `"${secured?.folder ?? ""}${String(mount)}`;
    });
    const config = { ...(JSON.parse(localized) as object), redis: { url: redis.url } };
    writeFileSync(file, JSON.stringify(config));
    return file;
  }
}

const onLoopback = (text: string): string => text.replaceAll("0.0.0.0", "127.0.0.1");

function podSpecOf(file: string): PodSpec {
  const objects = parseAllDocuments(readFileSync(path.join(KUBERNETES, file), "utf8"));
  const workload = objects
    .map((document) => document.toJS() as Workload)
    .find(({ kind }) => kind === "StatefulSet" || kind === "Deployment");
  if (workload === undefined) throw new Error(`${file} has no StatefulSet or Deployment`);
  return workload.spec.template.spec;
}

function containerOf(file: string): Container {
  const [container] = podSpecOf(file).containers;
  if (container === undefined) throw new Error(`${file} has no container`);
  return container;
}

/** Applies a patch to the probes as Kustomize does. Null removes a field. */
function applyPatch(container: Container, patch: Container): Container {
  const probes = PROBES.map((name) => {
    const fields = { ...container[name], ...patch[name] };
    if (container[name]?.httpGet !== undefined && patch[name]?.httpGet !== undefined) {
      fields.httpGet = { ...container[name].httpGet, ...patch[name].httpGet };
    }
    const remaining = Object.entries(fields).filter(([, value]) => value !== null);
    return [name, Object.fromEntries(remaining)] as const;
  });
  return { ...container, ...Object.fromEntries(probes) };
}
