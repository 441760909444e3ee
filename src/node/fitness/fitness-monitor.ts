// Exchanges fitness reports with the other nodes, and acts on the findings once they have lasted: an unfit node
// gives up leadership, and leaves its clients to the leader.
import { type Impairment, IMPAIRMENTS } from "../../contract/fitness.js";
import { parseHostPort } from "../../contract/input/host-port.js";
import type { FitnessFinding, FitnessReport, MachineAddresses } from "../../gen/mesh/v1/fitness.js";
import { MAX_LEADERSHIP_PRIORITY, type RaftStatus } from "../../raft/index.js";
import type { RedisCondition } from "../api/failover-wait.js";
import type { NodeFitness } from "../api/handlers.js";
import type { NodeContext } from "../context/node-context.js";
import type { CpuWatch } from "./cpu-watch.js";
import { RecentFaults, RecurringFaults } from "./fault-history.js";
import {
  type Finding,
  findingsOf,
  impairmentOf,
  isClearlyFitter,
  isOutrunByMajority,
  isStarved,
  lossyHostsFor,
  type MemberReport,
  type MeshReports,
  outruns,
  rankOf,
} from "./findings.js";
import type { LossyLinks } from "./lossy-links.js";
import { agreedAddresses } from "./machine-addresses.js";
import type { OwnReport } from "./own-report.js";

const REPORT_INTERVAL_MS = 1_000;
/** Shorter than the reports' interval, which would otherwise add to each of the waits before work moves. */
export const CHECK_INTERVAL_MS = 250;
/** A peer is silent after it has missed about three reports. */
const SILENT_AFTER_MS = 3_500;
/**
 * How long another node must have been fitter before work moves. The nodes notice a fault that they share, and its
 * end, at different times.
 */
const MOVE_AFTER_MS = 2_000;
/** The same for a starved node. It outlasts the evidence of a single stall, and has no slack, which that node causes. */
const MOVE_STARVED_AFTER_MS = 2_500;
/** How long a finding must last to affect health. A restart or a failover causes shorter ones. */
const LASTING_AFTER_MS = 4_000;

export interface FitnessMonitorParts extends Pick<NodeContext, "id" | "addressOf"> {
  readonly raft: Pick<
    NodeContext["raft"],
    "status" | "slackMs" | "setLeadershipPriority" | "ignoreLoopDelayOf"
  >;
  readonly logger: Pick<NodeContext["logger"], "info" | "warn">;
  readonly own: Pick<OwnReport, "probe" | "expectIndex" | "read">;
  readonly cpu: Pick<CpuWatch, "facts" | "runTrial">;
  /** Default: links are not measured. */
  readonly loss?: Pick<LossyLinks, "check" | "lossyPeers"> | undefined;
  /** Sends `report` to these peers. */
  readonly send: (peers: readonly string[]) => void;
  readonly monotonicMs: () => number;
}

export class FitnessMonitor implements NodeFitness {
  readonly #parts: FitnessMonitorParts;
  /** Bounded by the members. */
  readonly #received = new Map<string, { readonly report: FitnessReport; readonly atMs: number }>();
  /** Since when each peer has been expected to report to this node. */
  readonly #expected = new Durations();
  readonly #findingDurations = new Durations();
  /** A finding stays lasting, even if the time that it needs for that grows. */
  #lastingKeys = new Set<string>();
  readonly #fitterDurations = new Durations();
  readonly #recurringFaults = new RecurringFaults();
  readonly #recentFaults = new RecentFaults();
  readonly #listeners = new Set<() => void>();
  #report: FitnessReport;
  #commitWait: { readonly commit: number; readonly sinceMs: number } | undefined;
  #probedAtMs = -Infinity;
  #impairment: Impairment | undefined;
  #loggedParts = new Set<string>();
  #sidelinedBy: Impairment | undefined;
  #isCommitStalled = false;

  constructor(parts: FitnessMonitorParts) {
    this.#parts = parts;
    this.#report = parts.own.read([]);
  }

  /** This node's latest report. */
  get report(): FitnessReport {
    return this.#report;
  }

  /** As the leader last reported them. */
  get machines(): MachineAddresses[] {
    return this.#leaderReport?.machines ?? [];
  }

  /**
   * Omits the machines that are down. One that restarts at another address would otherwise restart the other Sentinels
   * again and again, because its own announces the old address until its node is back.
   */
  get liveMachines(): MachineAddresses[] {
    const silent = this.#mesh(this.#parts.raft.status()).members.filter((one) => one.isSilent);
    return this.machines.filter(({ host }) => !silent.some(({ hosts }) => hosts[0] === host));
  }

  /** Whether the leader is loading a snapshot into Redis. */
  get isLoadingSnapshot(): boolean {
    return this.#leaderReport?.loadsSnapshot ?? false;
  }

  get redisCondition(): RedisCondition {
    if (this.#report.redisError !== "") return "unreachable";
    return this.#leaderReport?.redisIsBehind === true ? "behind" : "ready";
  }

  /** The machines for which this one should request a Redis failover. */
  get lossyHosts(): readonly string[] {
    const { id, raft } = this.#parts;
    return lossyHostsFor(id, this.#mesh(raft.status()));
  }

  get sidelinedBy(): Impairment | undefined {
    return this.#sidelinedBy;
  }

  get isCommitStalled(): boolean {
    return this.#isCommitStalled;
  }

  onChange(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  receive(peerId: string, report: FitnessReport): void {
    const { raft, own, monotonicMs } = this.#parts;
    const previous = this.#received.get(peerId)?.report;
    // After an outage, the kernel can still deliver what was written to an abandoned connection.
    if (report.createdAtMs < (previous?.createdAtMs ?? 0) && !this.#isSilent(peerId)) return;
    this.#received.set(peerId, { report, atMs: monotonicMs() });
    // A node that has just started learns here how much it has missed, and must not pass for ready meanwhile.
    if (previous !== undefined || report.commitIndex <= raft.status().applied) return;
    own.expectIndex(report.commitIndex);
    this.publish();
  }

  /** The current findings, from the reports that this node receives. The leader receives all. */
  findings(): FitnessFinding[] {
    const mesh = this.#mesh(this.#parts.raft.status());
    const findings = this.#findingsIn(mesh);
    // A finding can begin or end between two checks, and the caller's next call must agree with it.
    this.#updateRouting(findings, this.#sidelinedBy);
    const nowMs = this.#parts.monotonicMs();
    const recent = this.#recentFaults.findings(mesh, findings, this.#report.uptimeMs, nowMs);
    return [...findings, ...recent];
  }

  /**
   * Call every `CHECK_INTERVAL_MS`. A change of this node's impairment is reported immediately.
   * @param unreachable the members whose connections show that they are lost
   */
  check(unreachable: readonly string[] = []): void {
    const { id, raft, own, monotonicMs } = this.#parts;
    const status = raft.status();
    this.#readReport(status);
    this.#trackCommit(status);
    const mesh = this.#mesh(status);
    const self = mesh.members.find((member) => member.id === id);
    const impairment = self && impairmentOf(self, mesh);
    const isDue = monotonicMs() - this.#probedAtMs >= REPORT_INTERVAL_MS - CHECK_INTERVAL_MS / 2;
    if (isDue || impairment !== this.#impairment) this.#parts.send(peersOf(status));
    this.#impairment = impairment;
    if (isDue) {
      this.#probedAtMs = monotonicMs();
      const reported = [...this.#received.values()].map(({ report }) => report.commitIndex);
      const addresses = mesh.members.map(({ address }) => address);
      own.probe(Math.max(status.commit, ...reported), addresses);
    }
    const voters = mesh.members.filter((member) => member.isVoter && member !== self);
    void this.#parts.loss?.check(new Map(voters.map((voter) => [voter.id, voter.address])));
    const findings = this.#findingsIn(mesh);
    this.#handleStarved(mesh, findings, unreachable);
    this.#logChanges(findings);
    this.#recentFaults.record(findings, unreachable, monotonicMs());
    this.#updateRouting(findings, self && this.#compare(self, mesh, status));
  }

  /** Sends a new report. */
  publish(): void {
    const status = this.#parts.raft.status();
    this.#readReport(status);
    this.#parts.send(peersOf(status));
  }

  get #leaderReport(): FitnessReport | undefined {
    const { id, raft } = this.#parts;
    const { leader = "" } = raft.status();
    return leader === id ? this.#report : this.#received.get(leader)?.report;
  }

  #updateRouting(findings: readonly FitnessFinding[], sidelinedBy: Impairment | undefined): void {
    const isCommitStalled = findings.some(({ part, lasting }) => part === "commit" && lasting);
    if (sidelinedBy === this.#sidelinedBy && isCommitStalled === this.#isCommitStalled) return;
    this.#sidelinedBy = sidelinedBy;
    this.#isCommitStalled = isCommitStalled;
    for (const listener of [...this.#listeners]) listener();
  }

  #readReport(status: RaftStatus): void {
    const { id: ownId, own, monotonicMs } = this.#parts;
    const peers = peersOf(status);
    this.#expected.update(peers, monotonicMs());
    // A report that is kept would pass for a current one when its sender is a peer again.
    for (const id of this.#received.keys()) if (!peers.includes(id)) this.#received.delete(id);
    this.#report = own.read(peers.filter((id) => this.#isSilent(id)));
    this.#report.cpu = this.#parts.cpu.facts();
    this.#report.lossyPeers = this.#parts.loss?.lossyPeers ?? [];
    const mesh = this.#mesh(status);
    const self = mesh.members.find(({ id }) => id === ownId);
    if (self !== undefined)
      this.#report.recurringProblems = this.#recurringFaults.update(self, mesh, monotonicMs());
    if (status.role === "leader") this.#report.machines = agreedAddresses(mesh.members);
  }

  #isSilent(id: string): boolean {
    const nowMs = this.#parts.monotonicMs();
    const atMs = this.#received.get(id)?.atMs;
    const silentMs = atMs === undefined ? this.#expected.msOf(id, nowMs) : nowMs - atMs;
    return silentMs > SILENT_AFTER_MS + this.#parts.raft.slackMs;
  }

  #mesh({ membership, role }: RaftStatus): MeshReports {
    const { id: ownId, addressOf, raft, monotonicMs } = this.#parts;
    const voters = new Set<string>([...membership.voters, ...membership.outgoing].map(idOf));
    const ids = new Set([...voters, ...membership.learners.map(idOf), ownId]);
    const { machines } = this;
    const members = [...ids].map((id): MemberReport => {
      const report = id === ownId ? this.#report : this.#received.get(id)?.report;
      const isSilent = id !== ownId && report !== undefined && this.#isSilent(id);
      const address = addressOf(id) ?? "";
      const { host = "" } = parseHostPort(address) ?? {};
      const hosts = [host, ...(machines.find((one) => one.host === host)?.addresses ?? [])];
      return { id, address, hosts, isVoter: voters.has(id), report, isSilent };
    });
    const commitWaitMs = monotonicMs() - (this.#commitWait?.sinceMs ?? Infinity);
    return {
      members,
      commitWaitMs: role === "leader" ? Math.max(0, commitWaitMs) : undefined,
      slackMs: raft.slackMs,
    };
  }

  #trackCommit({ role, commit, lastIndex }: RaftStatus): void {
    if (role !== "leader" || commit === lastIndex) this.#commitWait = undefined;
    else if (this.#commitWait?.commit !== commit)
      this.#commitWait = { commit, sinceMs: this.#parts.monotonicMs() };
  }

  #findingsIn(mesh: MeshReports): FitnessFinding[] {
    const findings = findingsOf(mesh);
    const nowMs = this.#parts.monotonicMs();
    const keyOf = ({ nodeId, part, peerId }: Finding): string => `${nodeId} ${part} ${peerId}`;
    this.#findingDurations.update(findings.map(keyOf), nowMs);
    // The mesh must not look healthy between a move of its work and the report of the cause.
    const lastingAfterMs = ({ nodeId }: Finding): number => {
      const member = mesh.members.find(({ id }) => id === nodeId);
      const waitsMs = member ? mesh.members.map((other) => moveAfterMs(other, member, mesh)) : [];
      return Math.min(LASTING_AFTER_MS + mesh.slackMs, ...waitsMs);
    };
    const isLasting = (finding: Finding): boolean => {
      const key = keyOf(finding);
      return (
        finding.lasting === true ||
        this.#lastingKeys.has(key) ||
        this.#findingDurations.msOf(key, nowMs) >= lastingAfterMs(finding)
      );
    };
    this.#lastingKeys = new Set(findings.filter(isLasting).map(keyOf));
    return findings.map((finding) => ({
      ...finding,
      lasting: this.#lastingKeys.has(keyOf(finding)),
    }));
  }

  /** A starved leader may be too slow even to hand over. Without slack, its next stall causes an election. */
  #handleStarved(
    mesh: MeshReports,
    findings: readonly FitnessFinding[],
    unreachable: readonly string[],
  ): void {
    const { id, raft, cpu } = this.#parts;
    const starved = mesh.members.filter(isStarved);
    if (starved.length > 0 && !starved.map(idOf).includes(id)) void cpu.runTrial();
    const isLasting = (member: MemberReport): boolean =>
      findings.some(
        ({ nodeId, part, lasting }) => nodeId === member.id && part === "node" && lasting,
      );
    const dispensable = starved.filter(
      (one) => isLasting(one) && isOutrunByMajority(one, mesh, unreachable),
    );
    raft.ignoreLoopDelayOf(dispensable.map(idOf));
  }

  /** Sets this node's leadership priority. Returns its impairment if the leader is clearly fitter. */
  #compare(
    self: MemberReport,
    mesh: MeshReports,
    { role, leader }: RaftStatus,
  ): Impairment | undefined {
    const { raft, monotonicMs } = this.#parts;
    const nowMs = monotonicMs();
    const fitter = mesh.members.filter((one) => one.isVoter && isClearlyFitter(one, self, mesh));
    this.#fitterDurations.update(fitter.map(idOf), nowMs);
    const lasting = fitter
      .filter((one) => this.#fitterDurations.msOf(one.id, nowMs) >= moveAfterMs(one, self, mesh))
      .map(idOf);
    const impairment = impairmentOf(self, mesh);
    // A follower does not wait, so that an unfit leader never picks an unfit successor.
    const yields = (role === "leader" ? lasting : fitter).length > 0;
    const share = yields ? rankOf(impairment) / IMPAIRMENTS.length : 1;
    raft.setLeadershipPriority(Math.floor(share * MAX_LEADERSHIP_PRIORITY));
    return leader !== undefined && lasting.includes(leader) ? impairment : undefined;
  }

  /** Each node logs only its own findings, so that a fault is logged once. */
  #logChanges(findings: readonly FitnessFinding[]): void {
    const { id, logger } = this.#parts;
    const own = findings.filter(
      ({ nodeId, part, lasting }) => lasting && part !== "host" && [id, ""].includes(nodeId),
    );
    for (const { part, message } of own) if (!this.#loggedParts.has(part)) logger.warn(message);
    if (own.length === 0 && this.#loggedParts.size > 0) logger.info(`node ${id} is fit again`);
    this.#loggedParts = new Set(own.map(({ part }) => part));
  }
}

/** How long `other` must have been fitter before work moves to it from `member`. Infinity if it is not fitter. */
function moveAfterMs(other: MemberReport, member: MemberReport, mesh: MeshReports): number {
  if (!isClearlyFitter(other, member, mesh)) return Infinity;
  return outruns(other, member) ? MOVE_STARVED_AFTER_MS : MOVE_AFTER_MS + mesh.slackMs;
}

/** Voters report to each other, because any of them may have to lead. A learner and the leader do so too. */
function peersOf({ id: ownId, leader, membership }: RaftStatus): string[] {
  const voters = [...membership.voters, ...membership.outgoing].map(idOf);
  const learners = leader === ownId ? membership.learners.map(idOf) : [];
  const peers = voters.includes(ownId) ? [...voters, ...learners] : [leader ?? ownId];
  return [...new Set(peers)].filter((id) => id !== ownId);
}

const idOf = ({ id }: { readonly id: string }): string => id;

/** How long each of a changing set of conditions has held without a break. */
class Durations {
  #sinceMs = new Map<string, number>();

  update(keys: readonly string[], nowMs: number): void {
    this.#sinceMs = new Map(keys.map((key) => [key, this.#sinceMs.get(key) ?? nowMs]));
  }

  msOf(key: string, nowMs: number): number {
    return nowMs - (this.#sinceMs.get(key) ?? nowMs);
  }
}
