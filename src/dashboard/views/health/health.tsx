// The health view. It lists each problem with its meaning and remedy, followed by the checks.
import type { Frame } from "../../../contract/resources/overview.js";
import type { Snapshot } from "../../state/history.js";
import { Copyable } from "../../components/copyable.js";
import { StateMark } from "../../components/state-mark.js";
import { Checks, UNSERVED_CODE } from "./checks.js";
import "./health.css";

const STATUS_TITLES: Readonly<Record<Frame["health"]["status"], string>> = {
  healthy: "Healthy",
  degraded: "Degraded: tasks are accepted, but something needs attention",
  unhealthy: "Unhealthy: tasks cannot be submitted",
};

export function HealthView({ snapshot }: { readonly snapshot: Snapshot }) {
  const { health } = snapshot.frame;
  return (
    <section class="view health">
      <h1>{STATUS_TITLES[health.status]}</h1>
      {health.reasons.length === 0 ? null : (
        <ol class="reasons">
          {health.reasons.map((reason) => (
            <Reason key={reason.code + reason.message} {...reason} />
          ))}
        </ol>
      )}
      <Checks frame={snapshot.frame} />
    </section>
  );
}

function Reason({ code, message }: Frame["health"]["reasons"][number]) {
  const remedy = REMEDIES[code];
  return (
    <li>
      <h2>
        <StateMark state="failed">{message}</StateMark>
      </h2>
      {remedy === undefined ? null : (
        <>
          <p>{remedy.meaning}</p>
          <p>{remedy.remedy}</p>
          {remedy.command === undefined ? null : (
            <p class="command">
              <Copyable text={remedy.command} />
            </p>
          )}
        </>
      )}
    </li>
  );
}

// The meaning and remedy of each health problem, keyed by the gateway's health codes.

export interface Remedy {
  readonly meaning: string;
  readonly remedy: string;
  /** A shell command to run on the mesh's machine. */
  readonly command?: string;
}

const REMEDIES: Readonly<Record<string, Remedy>> = {
  "no-node": {
    meaning: "Tasks cannot be submitted, and the state of running tasks is unknown.",
    remedy: "Check that the nodes are running and that this gateway can reach their ports.",
    command: "npx taskmesh status",
  },
  "no-leader": {
    meaning:
      "Tasks cannot be submitted until a majority of the voters elects a leader, which takes about a second.",
    remedy: "If this persists, restore a majority: start stopped nodes and repair broken links.",
    command: "npx taskmesh status",
  },
  "redis-unreachable": {
    meaning: "Tasks are accepted and run from the log. Task lists are unavailable.",
    remedy: "Start Redis, or fix the reported error. It catches up automatically.",
    command: "npx taskmesh config show",
  },
  "redis-behind": {
    meaning: "Task lists are stale until Redis has applied the rest of the log.",
    remedy:
      "Redis catches up automatically after a restart. If it rejects writes, check its memory, permissions and read-only mode.",
    command: "npx taskmesh redis",
  },
  contradiction: {
    meaning: "Two records of the same task disagree. This is a bug.",
    remedy: "Compare the log with Redis and include the output in a bug report.",
    command: "npx taskmesh verify",
  },
  "node-unreachable": {
    meaning:
      "If it crashed, its tasks restart elsewhere. If it is frozen or cut off, it keeps them until its lease expires. Other work continues while a majority of the voters is available.",
    remedy: "Restart it or repair its links. A permanently lost node is replaced automatically.",
    command: "npx taskmesh node --id ID --port PORT",
  },
  "unfit-commit": {
    meaning:
      "Tasks cannot be submitted or finished until a majority of the voters can write again.",
    remedy: "Repair the disks, or start the machines that are down.",
    command: "npx taskmesh status",
  },
  "unfit-disk": {
    meaning: "This machine does not count toward fault tolerance, and a fitter one takes its work.",
    remedy: "Free space on its data disk, or repair or replace the disk.",
    command: "df -h /var/lib/taskmesh; dmesg | tail",
  },
  "unfit-log": {
    meaning: "This node has missed entries or has just started. Other nodes serve its clients.",
    remedy: "Wait for it before you restart another machine.",
    command: "npx taskmesh status --wait-ready",
  },
  "unfit-link": {
    meaning: "Both machines run, but they could not continue together if a third one failed.",
    remedy:
      "Check the network and the firewall between them, for the node, Redis and Sentinel ports.",
  },
  "unfit-redis-access": {
    meaning: "This node does not lead, and forwards its clients’ calls to one that reaches Redis.",
    remedy: "Check the network and the firewall between this machine and the Redis primary.",
  },
  "unfit-redis": {
    meaning: "This Redis cannot take over from the primary.",
    remedy: "A copy finishes automatically. Otherwise, check data/redis/redis.log on that machine.",
  },
  "unfit-sentinel": {
    meaning: "This Sentinel cannot take part in a failover of Redis.",
    remedy: "If this persists, check data/sentinel/sentinel.log on that machine.",
  },
  "unfit-gateway": {
    meaning: "HTTP calls to this machine fail. The SDKs and the other gateways are not affected.",
    remedy: "Check that machine’s log, and restart its service.",
  },
  "unfit-supervisor": {
    meaning: "Nothing checks this machine’s Redis and Sentinel, or restarts its processes.",
    remedy: "Check that machine’s log, and restart its service.",
  },
  "gateway-redis-unreachable": {
    meaning: "This gateway cannot discover new nodes. It continues to use the known ones.",
    remedy: "Compare this gateway’s redis.url with that of the nodes, and check the network.",
    command: "npx taskmesh config show",
  },
  clock: {
    meaning: "Delays, retries and schedules follow the majority of the clocks. No data is lost.",
    remedy: "Correct that node’s clock and keep it synchronized, for example with NTP.",
    command: "timedatectl status",
  },
  handlers: {
    meaning:
      "This worker cannot start some task types. They run on other workers, or wait if there are none.",
    remedy:
      "A handler is blocking or crashing. Check the worker’s log, and restart it if it does not recover.",
  },
  "no-worker": {
    meaning: "Tasks are accepted, but no worker is available to run them.",
    remedy: "Start a node that is not drained.",
    command: "npx taskmesh node --id n4 --port 50054",
  },
  [UNSERVED_CODE]: {
    meaning: "These tasks are due, but no available worker handles their queue, type and labels.",
    remedy:
      "Start a worker for them. The Workers view shows how earlier ones left. If the queue scales to zero on purpose, allow it more time:",
    command: "npx taskmesh queue update QUEUE --worker-wait 10m",
  },
  "workers-unknown": {
    meaning: "The worker list is unavailable. This is normal during an election.",
    remedy: "If this persists, check the leader’s log.",
  },
};
