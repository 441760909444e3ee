// Indexes a task's old records, and collects the facts that they stand for.
import { RESERVED_STEP_PREFIX } from "../../../contract/input/request-limits.js";
import { type Entry, factOf } from "../../../contract/workflow/journal.js";
import { CallKind, type Fact, FactType } from "../../../gen/mesh/v1/workflow.js";
import { KIND, type OldRecord } from "./records.js";

/** A record, numbered as the SDKs did: an event that has a wait is part of that wait. */
export interface Row extends OldRecord {
  readonly position: number;
  readonly event: OldRecord | undefined;
}

/** A record named `taskmesh:<type>:<subject>`. */
export interface Marker extends Row {
  readonly type: string;
  readonly subject: string;
}

export type Fields = Partial<Fact> & Pick<Fact, "type">;

/** Ranks a fact after all records. */
export const END = 2 ** 24;

export class History {
  readonly rows: Row[];
  /** The steps, sleeps, waits and events that the handler has named. */
  readonly calls: Row[];
  readonly markers: Marker[];
  /** The last record that is not an event. Only events can follow it, so they must not change the conversion. */
  readonly last: OldRecord | undefined;
  problem: string | undefined;
  readonly #stored: ReadonlySet<string>;
  readonly #byName: ReadonlyMap<string, Row>;
  readonly #byType = new Map<string, Marker[]>();
  readonly #retries = new Set<number>();
  readonly #drafts: { rank: number; source: OldRecord; fields: Fields; value: string }[] = [];

  /** @param awaitsRetry no retry has followed the last record */
  constructor(
    records: readonly OldRecord[],
    readonly awaitsRetry: boolean,
  ) {
    const { EVENT, LINK, WAIT } = KIND;
    const stored = new Map(records.map((record) => [`${record.kind} ${record.name}`, record]));
    const lastIndex = records.findLastIndex(({ kind }) => kind !== EVENT && kind !== LINK);
    const last = (this.last = records[lastIndex]);
    // A retry from a step has moved the events that it kept behind its own marker.
    const earlier = records.filter(
      ({ atMs }, index) => index <= lastIndex || atMs < (last?.atMs ?? 0),
    );
    this.#stored = new Set(earlier.map(({ kind, name }) => `${kind} ${name}`));
    this.rows = records
      .filter(
        ({ kind, name }) => kind !== LINK && !(kind === EVENT && stored.has(`${WAIT} ${name}`)),
      )
      .map((record, position) => {
        const isWait = record.kind === WAIT || record.kind === EVENT;
        return {
          ...record,
          position,
          event: isWait ? stored.get(`${EVENT} ${record.name}`) : undefined,
        };
      });
    this.#byName = new Map(this.rows.map((row) => [`${row.kind} ${row.name}`, row]));
    this.calls = this.rows.filter(({ name }) => !name.startsWith(RESERVED_STEP_PREFIX));
    this.markers = this.rows.flatMap((row) => {
      const [, type, subject = ""] = /^taskmesh:([^:]*):?(.*)$/s.exec(row.name) ?? [];
      return type === undefined ? [] : { ...row, type, subject };
    });
    for (const marker of this.markers)
      if (this.#byType.get(marker.type)?.push(marker) === undefined)
        this.#byType.set(marker.type, [marker]);
  }

  get isWorkflow(): boolean {
    return this.#byType.has("workflow");
  }

  get isRollingBack(): boolean {
    return this.lastOf("rollback") > this.lastOf("rolled-back");
  }

  isRollingBackAt(position: number): boolean {
    const start = this.ofType("rollback").findLast((marker) => marker.position < position);
    return start !== undefined && this.nextOf(start.position, "rolled-back") > position;
  }

  /** Whether the record is no newer than `last`. */
  wasStored({ kind, name }: OldRecord): boolean {
    return this.#stored.has(`${kind} ${name}`);
  }

  result(step: string): Row | undefined {
    return this.#byName.get(`${KIND.RUN} ${step}`);
  }

  marker(name: string, kind = KIND.RUN): Row | undefined {
    return this.#byName.get(`${kind} ${RESERVED_STEP_PREFIX}${name}`);
  }

  ofType(type: string): readonly Marker[] {
    return this.#byType.get(type) ?? [];
  }

  /** False if a retry from the task's first step has followed. The mesh has kept the markers before that step. */
  isCurrent({ position }: Row): boolean {
    const retriedAt = this.lastOf("retried");
    const firsts = [this.calls.find(({ fence }) => fence !== 0), this.ofType("failed")[0]];
    return position > retriedAt || firsts.some((row) => row && row.position < retriedAt);
  }

  /** The values of the current markers of a type. */
  valuesOf<Value>(type: string): Value[] {
    return this.ofType(type)
      .filter((marker) => this.isCurrent(marker))
      .map((one) => jsonOf(one) as Value);
  }

  /** The position of the last marker of a type, or -1. */
  lastOf(type: string): number {
    return this.ofType(type).at(-1)?.position ?? -1;
  }

  /** The position of the first marker of these types after a position, or END. */
  nextOf(position: number, ...types: string[]): number {
    const next = types.map((type) => this.ofType(type).find((one) => one.position > position));
    return Math.min(...next.map((marker) => marker?.position ?? END));
  }

  /** @param rank its place in the journal, as a position */
  add(rank: number, source: OldRecord, fields: Fields, value = ""): void {
    this.#drafts.push({ rank, source, fields, value });
  }

  /** A journal takes the child of an invocation from its start, which has no record of its own. */
  addOutcome(rank: number, source: OldRecord, fields: Fields, value = ""): void {
    if (fields.kind === CallKind.INVOKE)
      this.add(rank, source, { ...fields, type: FactType.STARTED });
    this.add(rank, source, fields, value);
  }

  /** Reopens the unseen failures. During a rollback, only the mesh's own marker does that. */
  retryBefore(position: number, source: OldRecord): void {
    const rank = justBefore(position);
    if (position < END ? this.isRollingBackAt(rank) : this.isRollingBack || this.awaitsRetry)
      return;
    if (!this.#retries.has(rank)) this.add(rank, source, { type: FactType.RETRIED });
    this.#retries.add(rank);
  }

  reject(problem: string): void {
    this.problem ??= problem;
  }

  /** A journal sorts by fence, so a fact that follows one of a later attempt takes that fence. */
  entries(): Entry[] {
    let fence = 0;
    return this.#drafts
      .toSorted((a, b) => a.rank - b.rank)
      .map(({ source, fields, value }, index) => {
        fence = Math.max(fence, source.fence);
        const fact = factOf({ ...fields, sequence: index + 1 });
        return { fact, value, fence, attempt: source.attempt, atMs: source.atMs };
      });
  }
}

/** A rank after those of all earlier records. */
export function justBefore(position: number): number {
  return position - 2 ** -16;
}

/** @throws SyntaxError */
export function jsonOf({ value }: OldRecord): unknown {
  return JSON.parse(value || "null");
}

export function numbered(name: string, number: number): string {
  return number === 1 ? name : `${name}#${number}`;
}

/** The inverse of `numbered`. */
export function unnumbered(name: string): [name: string, number: number] {
  const [, given = name, number = 1] = /^(.+)#(\d+)$/s.exec(name) ?? [];
  return [given, Number(number)];
}

/** Splits "<first>:<rest>". */
export function split(subject: string): [first: string, rest: string] {
  const at = subject.indexOf(":");
  return at < 0 ? [subject, ""] : [subject.slice(0, at), subject.slice(at + 1)];
}
