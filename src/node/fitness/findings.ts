// The one definition of a working machine: pure functions from the nodes' reports to findings. Leadership, health,
// fault tolerance, readiness and metrics all follow from these.
import { parseHostPort } from "../../contract/input/host-port.js";
import {
  type Impairment,
  IMPAIRMENTS,
  type MachinePart,
  unreachableText,
} from "../../contract/fitness.js";
import type { FitnessFinding, FitnessReport, MachineProblem } from "../../gen/mesh/v1/fitness.js";

/** Every recent sync must take this long for a disk to be slow. A spinning disk needs a tenth of it. */
export const SLOW_SYNC_MS = 200;
/** A slow disk or process is only a reason to move work to one that is this many times faster. */
const CLEARLY_FASTER = 3;
/** A node that is stalled for this share of the time is starved. */
const STARVED_SHARE = 0.3;
/** A sync or a commit that has been pending for this long has stalled. */
const STALL_MS = 1_500;
/** Room for a few log segments. */
const MIN_FREE_BYTES = 64 * 2 ** 20;

export interface MemberReport {
  readonly id: string;
  readonly address: string;
  /** The name or address of its machine, and the other addresses by which Sentinel may know it. */
  readonly hosts: readonly string[];
  readonly isVoter: boolean;
  /** The latest report. Undefined until the first one arrives. */
  readonly report: FitnessReport | undefined;
  /** Whether it has stopped reporting. */
  readonly isSilent: boolean;
}

export interface MeshReports {
  readonly members: readonly MemberReport[];
  /** On the leader: how long its oldest uncommitted entry has waited, or 0. Undefined on other nodes. */
  readonly commitWaitMs: number | undefined;
  /** What the nodes add to their timeouts because they are short of CPU time. */
  readonly slackMs: number;
}

export interface Finding extends Omit<FitnessFinding, "lasting" | "part"> {
  readonly part: MachinePart;
  /** Whether the report itself shows that the fault has lasted. */
  readonly lasting?: boolean;
}

/** Between its stalls, a disk can store entries. */
const RECURRING_IMPAIRMENTS: Readonly<Record<string, Impairment>> = {
  disk: "slow",
  "redis-access": "no-redis",
};

interface NodeProblem {
  /** Absent if the node itself serves well. */
  readonly impairment?: Impairment | undefined;
  readonly part: MachinePart;
  readonly message: string;
}

export function findingsOf(mesh: MeshReports): Finding[] {
  return [
    ...commitFindings(mesh),
    ...mesh.members.flatMap((member) => memberFindings(member, mesh)),
    ...linkFindings(mesh),
  ];
}

/** The worst impairment of a member that reports. */
export function impairmentOf(member: MemberReport, mesh: MeshReports): Impairment | undefined {
  const problems = problemsOf(member, mesh);
  return IMPAIRMENTS.find((one) => problems.some(({ impairment }) => impairment === one));
}

/** Whether work should move from `member` to `other`. A fault that both have is no reason. */
export function isClearlyFitter(
  other: MemberReport,
  member: MemberReport,
  mesh: MeshReports,
): boolean {
  const [theirs, own] = [currentReport(other), currentReport(member)];
  const impairment = impairmentOf(member, mesh);
  if (theirs === undefined || own === undefined || impairment === undefined) return false;
  if (rankOf(impairmentOf(other, mesh)) <= rankOf(impairment)) return false;
  if (outruns(other, member)) return true;
  if (impairment === "starved") return false;
  const isOnlySlow = impairment === "slow" && !isNearlyFull(own) && !isRecurring(own, "disk");
  return !isOnlySlow || CLEARLY_FASTER * theirs.syncMs <= own.syncMs;
}

export function isStarved(member: MemberReport): boolean {
  return (currentReport(member)?.cpu?.stalledShare ?? 0) >= STARVED_SHARE;
}

/**
 * Whether `member` is starved, and `other` would not be with the same work. It is not enough that `other` is on time,
 * because a follower has less to do than a leader.
 */
export function outruns(other: MemberReport, member: MemberReport): boolean {
  const [theirs, own] = [currentReport(other)?.cpu, currentReport(member)?.cpu];
  if (theirs === undefined || own === undefined || !isStarved(member)) return false;
  const isOnTime = 2 * theirs.stalledShare <= own.stalledShare;
  return isOnTime && theirs.availableShare > CLEARLY_FASTER * own.usedShare;
}

/**
 * Whether a quorum can work at full speed without this member.
 * @param unreachable the members that are lost, although their last report may still be current
 */
export function isOutrunByMajority(
  member: MemberReport,
  { members }: MeshReports,
  unreachable: readonly string[],
): boolean {
  const voters = members.filter(({ isVoter }) => isVoter);
  const faster = voters.filter(
    (voter) => !unreachable.includes(voter.id) && outruns(voter, member),
  );
  return faster.length > voters.length / 2;
}

/**
 * The machines that should not have the Redis primary. Only the first fit voter names them, so that Sentinel is asked
 * for one failover.
 */
export function lossyHostsFor(id: string, mesh: MeshReports): string[] {
  const voters = mesh.members.filter(({ isVoter }) => isVoter);
  const lossy = voters.filter((one) => impairmentOf(one, mesh) === "lossy");
  const fit = voters.filter((one) => currentReport(one) !== undefined && !lossy.includes(one));
  return fit.map((one) => one.id).sort()[0] === id ? lossy.flatMap(({ hosts }) => hosts) : [];
}

/** 0 for the worst impairment, and `IMPAIRMENTS.length` for none. */
export function rankOf(impairment: Impairment | undefined): number {
  return impairment === undefined ? IMPAIRMENTS.length : IMPAIRMENTS.indexOf(impairment);
}

function memberFindings(member: MemberReport, mesh: MeshReports): Finding[] {
  const { id, report, isSilent } = member;
  if (report === undefined) return [];
  const finding = (part: MachinePart, message: string): Finding => ({
    ...{ nodeId: id, part, peerId: "", lasting: isRecurring(report, part) },
    message: `node ${id}: ${message}`,
  });
  if (isSilent) {
    // A node whose disk fails reports that, and then exits.
    const cause = report.diskError === "" ? [] : [finding("disk", diskErrorText(report))];
    return [{ ...finding("node", ""), message: unreachableText(id) }, ...cause];
  }
  return problemsOf(member, mesh).map(({ part, message }) => finding(part, message));
}

/** The problems in a member's latest report, except those of its links. */
export function problemsOf(member: MemberReport, mesh: MeshReports): NodeProblem[] {
  const { report } = member;
  if (report === undefined) return [];
  const disk = diskProblem(report, mesh.slackMs);
  // A stalled disk explains why the log is behind.
  const log = disk?.impairment === "stalled" ? undefined : logProblem(report);
  const network = lossProblem(member, mesh);
  const redis = redisProblem(report, mesh) ?? lossyPrimaryProblem(member, mesh);
  const machine = report.machineProblems.filter(({ part }) => part !== "link").map(reportedProblem);
  const cpu = cpuProblem(member);
  const current = [disk, log, network, redis, cpu, ...machine].filter((one) => one !== undefined);
  const recurring = report.recurringProblems.filter(
    ({ part }) => !current.some((one) => one.part === part),
  );
  return [...current, ...recurring.map(reportedProblem)];
}

function reportedProblem({ part, message }: MachineProblem): NodeProblem {
  return { part: part as MachinePart, message, impairment: RECURRING_IMPAIRMENTS[part] };
}

/** The voters with a lossy link to this member, as either end has measured it. */
function lossyPeersOf(member: MemberReport, { members }: MeshReports): MemberReport[] {
  const own = currentReport(member)?.lossyPeers ?? [];
  return members.filter(
    (peer) =>
      peer.isVoter &&
      (own.includes(peer.id) || currentReport(peer)?.lossyPeers.includes(member.id)),
  );
}

/** A machine is to blame if its clean links do not reach a majority. With one lossy link, either end could be. */
function lossProblem(member: MemberReport, mesh: MeshReports): NodeProblem | undefined {
  const voters = mesh.members.filter(({ isVoter }) => isVoter).length;
  const lossy = lossyPeersOf(member, mesh).length;
  if (lossy < 2 || voters - lossy > voters / 2) return undefined;
  return { impairment: "lossy", part: "node", message: "its network loses many packets" };
}

function lossyPrimaryProblem(member: MemberReport, mesh: MeshReports): NodeProblem | undefined {
  const { host = "" } = parseHostPort(member.report?.redisPrimary ?? "") ?? {};
  if (!lossyPeersOf(member, mesh).some(({ hosts }) => hosts.includes(host))) return undefined;
  const message = "many packets to the Redis primary are lost";
  return { impairment: "no-redis", part: "redis-access", message };
}

function diskProblem(report: FitnessReport, slackMs: number): NodeProblem | undefined {
  const { diskError, pendingSyncMs, syncMs, freeBytes = 0 } = report;
  const problem = (impairment: Impairment, message: string): NodeProblem => ({
    impairment,
    part: "disk",
    message,
  });
  if (diskError !== "") return problem("stalled", diskErrorText(report));
  if (pendingSyncMs >= STALL_MS + slackMs)
    return problem("stalled", `its disk has not finished a sync for ${seconds(pendingSyncMs)}`);
  if (isNearlyFull(report))
    return problem("slow", `its disk is nearly full: ${Math.floor(freeBytes / 2 ** 20)} MB free`);
  if (syncMs >= SLOW_SYNC_MS) return problem("slow", `its disk takes ${syncMs} ms for a sync`);
  return undefined;
}

function cpuProblem(member: MemberReport): NodeProblem | undefined {
  if (!isStarved(member)) return undefined;
  const percent = Math.round(100 * (member.report?.cpu?.stalledShare ?? 0));
  const message = `it is short of CPU time: its process is stalled ${percent}% of the time`;
  return { impairment: "starved", part: "node", message };
}

function logProblem({ replay }: FitnessReport): NodeProblem | undefined {
  if (replay === undefined) return undefined;
  const { fraction, remainingMs } = replay;
  const timeLeft = remainingMs === undefined ? "" : `, about ${seconds(remainingMs)} left`;
  const message = `it is catching up with the log: ${Math.min(99, Math.floor(100 * fraction))}%${timeLeft}`;
  return { impairment: "behind", part: "log", message };
}

function redisProblem(report: FitnessReport, { members }: MeshReports): NodeProblem | undefined {
  const { redisError, redisPrimary, redisEpoch } = report;
  const problem = (message: string): NodeProblem => ({
    impairment: "no-redis",
    part: "redis-access",
    message,
  });
  if (redisError !== "") return problem(`it cannot use the Redis primary: ${redisError}`);
  // A machine that is cut off from the other Sentinels never learns of a failover.
  const isReplaced = members.some((member) => {
    const other = currentReport(member);
    if (other === undefined || other.redisError !== "" || redisPrimary === "") return false;
    return other.redisEpoch > redisEpoch && other.redisPrimary !== redisPrimary;
  });
  return isReplaced ? problem(`it uses ${redisPrimary}, a former Redis primary`) : undefined;
}

/** A link is blamed only if the process at its other end works. */
function linkFindings({ members }: MeshReports): Finding[] {
  const reporting = members.filter((member) => currentReport(member) !== undefined);
  return reporting.flatMap(({ id, report }) => {
    const link = (peerId: string, message: string): Finding => ({
      ...{ nodeId: id, part: "link", peerId },
      message: `node ${id}: ${message}`,
    });
    const silent = reporting
      .filter((peer) => report?.silentPeers.includes(peer.id))
      .map((peer) => link(peer.id, `it receives nothing from node ${peer.id}`));
    const lossy = (report?.lossyPeers ?? []).map((peerId) =>
      link(peerId, `many packets to node ${peerId} are lost`),
    );
    const cut = (report?.machineProblems ?? []).flatMap(({ part, peerHost, message }) => {
      const peer = reporting.find(({ hosts }) => hosts.includes(peerHost));
      return part === "link" && peer !== undefined && runsRedisGroup(peer)
        ? [link(peer.id, message)]
        : [];
    });
    return [...silent, ...lossy, ...cut];
  });
}

function runsRedisGroup({ report }: MemberReport): boolean {
  return !report?.machineProblems.some(({ down }) => down);
}

/** An idle mesh has nothing to commit, so the disks are counted too. */
function commitFindings(mesh: MeshReports): Finding[] {
  const { members, commitWaitMs, slackMs } = mesh;
  if (commitWaitMs === undefined) return [];
  const finding = (cause: string): Finding[] => [
    { nodeId: "", part: "commit", peerId: "", message: `nothing can be committed: ${cause}` },
  ];
  const voters = members.filter(({ isVoter }) => isVoter);
  const writable = voters.filter((one) => !one.isSilent && impairmentOf(one, mesh) !== "stalled");
  if (writable.length <= voters.length / 2)
    return finding(`only ${writable.length} of ${voters.length} voters can write to their disks`);
  return commitWaitMs >= STALL_MS + slackMs
    ? finding(`no majority has stored an entry for ${seconds(commitWaitMs)}`)
    : [];
}

function currentReport({ report, isSilent }: MemberReport): FitnessReport | undefined {
  return isSilent ? undefined : report;
}

const isRecurring = ({ recurringProblems }: FitnessReport, part: MachinePart): boolean =>
  recurringProblems.some((one) => one.part === part);
const isNearlyFull = ({ freeBytes = Infinity }: FitnessReport): boolean =>
  freeBytes < MIN_FREE_BYTES;
const diskErrorText = ({ diskError }: FitnessReport): string =>
  `it cannot write to its disk: ${diskError}`;
const seconds = (ms: number): string => `${Math.max(1, Math.round(ms / 1_000))} s`;
