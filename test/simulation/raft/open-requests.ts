// Tracks a server's pending proposals and reads until their index is applied.
import { Violation } from "./violation.js";

/**
 * "replaced" means that another entry was committed at its index. "unknown" means that this server cannot
 * determine the outcome.
 */
export type ProposalOutcome = "applied" | "replaced" | "unknown";

interface Proposal {
  readonly term: number;
  readonly done: (outcome: ProposalOutcome) => void;
}

type ReadDone = (index: number | undefined) => void;

export class OpenRequests {
  readonly #proposals = new Map<number, Proposal>();
  /** Reads that have no read index yet. */
  readonly #reads = new Map<
    number,
    { readonly commitAtRequest: number; readonly done: ReadDone }
  >();
  /** Reads whose index is not applied yet. */
  #waitingReads: { readonly index: number; readonly done: ReadDone }[] = [];
  #nextRequestId = 1;

  /** Records a proposal accepted at `index`. An earlier proposal at that index is reported as replaced. */
  addProposal(index: number, term: number, done: (outcome: ProposalOutcome) => void): void {
    this.#proposals.get(index)?.done("replaced");
    this.#proposals.set(index, { term, done });
  }

  /** Returns the request id to pass to the core. */
  addRead(commitAtRequest: number, done: ReadDone): number {
    const requestId = this.#nextRequestId;
    this.#nextRequestId += 1;
    this.#reads.set(requestId, { commitAtRequest, done });
    return requestId;
  }

  /** An index is committed only once, so an entry of another term means that the proposal was replaced. */
  markApplied(index: number, term: number): void {
    const proposal = this.#proposals.get(index);
    if (proposal === undefined) return;
    this.#proposals.delete(index);
    proposal.done(proposal.term === term ? "applied" : "replaced");
  }

  /** A snapshot does not list its entries, so the proposals that it covers have an unknown outcome. */
  recordRestored(index: number): void {
    for (const [proposalIndex, proposal] of [...this.#proposals]) {
      if (proposalIndex > index) continue;
      this.#proposals.delete(proposalIndex);
      proposal.done("unknown");
    }
  }

  /** Records the core's response to a read. Returns the commit index at the time of the request. */
  recordReadIndex(requestId: number, readIndex: number | undefined): number {
    const read = this.#reads.get(requestId);
    if (read === undefined) {
      throw new Violation(
        "driver contract",
        `got a response to read ${requestId}, which is not pending`,
      );
    }
    this.#reads.delete(requestId);
    if (readIndex === undefined) read.done(undefined);
    else this.#waitingReads.push({ index: readIndex, done: read.done });
    return read.commitAtRequest;
  }

  respondToReads(applied: number): void {
    if (this.#waitingReads.length === 0) return;
    const ready = this.#waitingReads.filter(({ index }) => index <= applied);
    if (ready.length === 0) return;
    this.#waitingReads = this.#waitingReads.filter(({ index }) => index > applied);
    for (const { index, done } of ready) done(index);
  }

  /** Abandons all pending requests when the server stops. */
  abandon(): void {
    this.recordRestored(Infinity);
    const reads = [...this.#reads.values(), ...this.#waitingReads];
    this.#reads.clear();
    this.#waitingReads = [];
    for (const { done } of reads) done(undefined);
  }
}
