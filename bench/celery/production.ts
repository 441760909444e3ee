// Compares a mesh from `taskmesh init` with a RabbitMQ cluster. Both are replicated and encrypted.
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import path from "node:path";
import { print } from "../../src/cli/terminal/output.js";
import { packageRoot } from "../../test/support/built-cli.js";
import { TestCertificates } from "../../test/support/certificates.js";
import {
  cancelStopOnInterrupt,
  type Stoppable,
  stopOnInterrupt,
} from "../measuring/interrupted.js";
import { WARM_UP_MS } from "../measuring/loops.js";
import { Results } from "../measuring/results.js";
import { Machines } from "../restart/machines.js";
import { type Broker, Deployment, type Settings } from "./deployment.js";
import { addOutages, type Cluster, describeOutage, freezeLeader, type Outage } from "./freeze.js";
import { RabbitMq } from "./rabbitmq.js";
import { measure, type Plan, warmUp, WORKLOADS } from "./workloads.js";

export async function compareWithRabbitMq(plan: Plan, settings: Settings): Promise<void> {
  const certificates = await TestCertificates.create("rabbitmq");
  const tls = await certificates.issue({ role: "node", id: "rabbitmq" });
  const folder = mkdtempSync(path.join(tmpdir(), "taskmesh-celery-"));
  const machines = new Machines(path.join(folder, "mesh"), packageRoot);
  const rabbit = new RabbitMq(path.join(folder, "rabbitmq"), tls);
  const started: Stoppable[] = [machines, rabbit];
  const stop = async (): Promise<void> => {
    for (const one of started.toReversed()) await one.stop();
    certificates.remove();
    rmSync(folder, { recursive: true, force: true, maxRetries: 3 });
  };
  // An interrupt also fails the measurement, and both then wait for the same stop.
  let stopped: Promise<void> | undefined;
  const everything = { stop: () => (stopped ??= stop()) };
  stopOnInterrupt(everything);
  try {
    print("starting the mesh and RabbitMQ");
    await machines.init();
    machines.start();
    await rabbit.start();
    await machines.waitUntilReady();
    print(`RabbitMQ ${await rabbit.version()}`);
    await compare(machines, rabbit, plan, (name, broker) => {
      const deployment = new Deployment(name, broker, settings);
      started.push(deployment);
      return deployment;
    });
  } finally {
    await everything.stop();
    cancelStopOnInterrupt(everything);
  }
}

async function compare(
  machines: Machines,
  rabbit: RabbitMq,
  plan: Plan,
  deploy: (name: string, broker: Broker) => Deployment,
): Promise<void> {
  const onMesh = deploy("taskmesh", { url: machines.connectionString });
  const onRabbit = deploy("RabbitMQ", rabbit.broker("recommended"));
  const onDefaults = deploy("RabbitMQ, default timeouts", rabbit.broker("default"));
  const results = new Results("Celery brokers", [onMesh.name, onRabbit.name, onDefaults.name]);
  await measureHealthy(onMesh, onRabbit, plan, results);
  // Freezes come last, because they move leaders and break the producers' connections.
  if (plan.workloads.includes("freeze")) {
    const mesh = { leader: () => machines.leader(), recover: () => machines.waitUntilReady() };
    await measureFreezes(onMesh, mesh, plan.rounds, results);
    await measureFreezes(onRabbit, rabbit, plan.rounds, results);
    // One round limits the length of the run, because it can last until the cap.
    await measureFreezes(onDefaults, rabbit, 1, results);
  }
  const queues = await rabbit.verifyQueues();
  results.print();
  print(`All ${queues.length} task queues on RabbitMQ are quorum queues with three members.`);
  results.write(plan);
}

async function measureHealthy(
  onMesh: Deployment,
  onRabbit: Deployment,
  plan: Plan,
  results: Results,
): Promise<void> {
  const { rounds, tasks } = plan;
  const workloads = plan.workloads.filter((workload) => workload !== "freeze");
  if (workloads.length === 0) return;
  print("warming up");
  await warmUp(onRabbit, tasks, WARM_UP_MS.peer);
  await warmUp(onMesh, tasks, WARM_UP_MS.mesh);
  for (let round = 0; round < rounds; round += 1) {
    for (const workload of workloads) {
      for (const system of round % 2 === 0 ? [onMesh, onRabbit] : [onRabbit, onMesh]) {
        print(`round ${round + 1} of ${rounds}: ${workload}, ${system.name}`);
        for (const [metric, value] of Object.entries(await measure(system, workload, tasks)))
          results.add(system.name, WORKLOADS[workload], metric, value);
      }
    }
  }
}

async function measureFreezes(
  system: Deployment,
  cluster: Cluster,
  rounds: number,
  results: Results,
): Promise<void> {
  const outages: Outage[] = [];
  for (let round = 0; round < rounds; round += 1) {
    print(`round ${round + 1} of ${rounds}: freeze, ${system.name}`);
    const outage = await freezeLeader(system, cluster);
    print(`  ${describeOutage(outage)}`);
    outages.push(outage);
  }
  addOutages(results, system.name, outages);
}
