// Turns the latest facts about this machine's Redis and Sentinel into the problems that its node reports. Each
// process has at most one, the first in the order of cause and effect.
import type { SupervisorProblem } from "../../contract/fitness.js";
import { formatDuration } from "../../tooling/format.js";
import { type Checked, valueOf } from "../children/probe.js";
import { processProblem, type ProcessStatus } from "../children/process-problem.js";
import type { RedisFacts, SentinelFacts } from "./server-facts.js";

/** A replica that is promoted with this much lag makes the leader apply that much of the log again. */
const MAX_LAG_MS = 5_000;
const MB = 1_048_576;

interface ServerStatus<Facts> extends ProcessStatus<Facts> {
  /** What is wrong with the certificate that its port serves. Passes with undefined if there is no TLS. */
  readonly port: Checked<string | undefined>;
}

export interface GroupFacts {
  readonly host: string;
  readonly redis: ServerStatus<RedisFacts>;
  readonly sentinel: ServerStatus<SentinelFacts>;
  /** The server that this machine's replica follows. */
  readonly primary: Checked<RedisFacts | undefined>;
  readonly lagMs: number;
  readonly loadTimeLeftMs: number | undefined;
  /** Set while full syncs keep failing. */
  readonly syncFailure: string | undefined;
  /** The other machines that are known to run a Sentinel. */
  readonly expectedPeers: readonly string[];
}

export function groupProblems(facts: GroupFacts): SupervisorProblem[] {
  const { redis, sentinel } = facts;
  const redisFacts = valueOf(redis.checked);
  const sentinelFacts = sentinel.isRunning ? valueOf(sentinel.checked) : undefined;
  const messages = {
    redis:
      processProblem("its Redis", redis) ??
      (redisFacts && redisProblem(redisFacts, facts)) ??
      portProblem("its Redis", redis.port),
    sentinel:
      processProblem("its Sentinel", sentinel) ??
      portProblem("its Sentinel", sentinel.port) ??
      (sentinelFacts && sentinelProblem(sentinelFacts, facts)),
  };
  return [
    ...(["redis", "sentinel"] as const).flatMap((part) => {
      const message = messages[part];
      if (message === undefined) return [];
      const isDown =
        processProblem("", facts[part]) !== undefined || facts[part].port.kind !== "passed";
      return [{ part, message, ...(isDown && { down: true }) }];
    }),
    ...(sentinelFacts === undefined ? [] : linkProblems(sentinelFacts, facts)),
  ];
}

function portProblem(title: string, port: Checked<string | undefined>): string | undefined {
  switch (port.kind) {
    case "unchecked":
      return `${title} is starting or loading a certificate`;
    case "failed":
      return `${title} accepts no connection on its port (${port.reason})`;
    case "passed":
      return port.value && `${title} ${port.value}`;
  }
}

function redisProblem(redis: RedisFacts, facts: GroupFacts): string | undefined {
  const { link, loadedFraction } = redis;
  if (loadedFraction !== undefined) {
    const source = link?.state === "copying" ? "the primary's data" : "its data";
    const { loadTimeLeftMs: leftMs } = facts;
    const timeLeft = leftMs === undefined ? "" : `, about ${formatDuration(leftMs + 999)} left`;
    return `its Redis is loading ${source} (${Math.floor(100 * loadedFraction)}%${timeLeft})`;
  }
  if (redis.hasAofError) {
    return "its Redis cannot write its append-only file; check its disk space and redis.log";
  }
  return roleProblem(redis, facts) ?? replicaProblem(redis, facts);
}

function roleProblem({ link }: RedisFacts, { host, sentinel }: GroupFacts): string | undefined {
  const expected = valueOf(sentinel.checked)?.primary.host;
  if (expected === undefined || expected === (link?.primary.host ?? host)) return undefined;
  const role = link === undefined ? "acts as a primary" : `follows ${link.primary.host}`;
  return `its Redis ${role}, but its Sentinel's primary is on ${expected}`;
}

function replicaProblem({ link, version }: RedisFacts, facts: GroupFacts): string | undefined {
  if (link === undefined) return undefined;
  const { syncFailure } = facts;
  const primary = valueOf(facts.primary);
  const source = `the primary on ${link.primary.host}`;
  if (link.state === "up") {
    // The Sentinels' messages pass through the primary every 2 s, so a working link is never silent for long.
    const lagMs = Math.max(link.silentForMs, primary === undefined ? 0 : facts.lagMs);
    return lagMs > MAX_LAG_MS
      ? `its Redis is ${formatDuration(lagMs)} behind ${source}`
      : undefined;
  }
  if (syncFailure !== undefined && /RDB format version|Wrong signature/i.test(syncFailure)) {
    const newer = primary?.version ?? "a newer version";
    return `its ${version} cannot load the data of ${source}, which runs ${newer}; install that version here and restart the service`;
  }
  if (link.state === "copying") {
    const received = `${Math.round(link.copiedBytes / MB)} MB received`;
    // The copy is compressed, so its size is unknown.
    const total = primary && ` of at most about ${Math.ceil(primary.usedBytes / MB)} MB`;
    return `its Redis is copying ${source} (${received}${total ?? ""})`;
  }
  const cause = facts.primary.kind === "failed" ? ` (${facts.primary.reason})` : "";
  return syncFailure === undefined
    ? `its Redis is not connected to ${source}${cause}`
    : `its Redis keeps failing to copy ${source}: ${syncFailure}`;
}

function sentinelProblem(sentinel: SentinelFacts, facts: GroupFacts): string | undefined {
  if (sentinel.isTilted) {
    return "its Sentinel is in TILT mode after a stall or a clock change, and takes no part in a failover for 30 s";
  }
  const isRedisWell = processProblem("", facts.redis) === undefined;
  return isRedisWell && downRedisHosts(sentinel).includes(facts.host)
    ? "its Sentinel sees this machine's Redis as down"
    : undefined;
}

function linkProblems(sentinel: SentinelFacts, facts: GroupFacts): SupervisorProblem[] {
  const { peers } = sentinel;
  const redisHosts = downRedisHosts(sentinel).filter((host) => host !== facts.host);
  const sentinelHosts = [
    ...peers.filter(({ downForMs }) => downForMs > 0).map(({ host }) => host),
    ...facts.expectedPeers.filter((expected) => !peers.some(({ host }) => host === expected)),
  ];
  return [...new Set([...redisHosts, ...sentinelHosts])].map((peerHost) => {
    const processes = [
      ...(redisHosts.includes(peerHost) ? ["Redis"] : []),
      ...(sentinelHosts.includes(peerHost) ? ["Sentinel"] : []),
    ];
    const message = `its Sentinel cannot reach the ${processes.join(" and the ")} on ${peerHost}`;
    return { part: "link", message, peerHost };
  });
}

function downRedisHosts({ primary, isPrimaryDown, replicas }: SentinelFacts): string[] {
  const down = replicas.filter(({ downForMs }) => downForMs > 0);
  return [...(isPrimaryDown ? [primary] : []), ...down].map(({ host }) => host);
}
