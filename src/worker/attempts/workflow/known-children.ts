// Gives each submission its child: one that an earlier run or try has submitted, or the ID of a new one.
import { createHash } from "node:crypto";
import type { ChildOrigin, KnownChild } from "../../../gen/mesh/v1/workflow.js";
import type { ChildSpec } from "./arguments.js";
import { addTo } from "./ledger.js";
import { dataDigestOf } from "./names.js";
import type { Run } from "./run.js";
import type { Scope } from "./scope.js";

const DIGEST_BYTES = 6;

interface Child extends Pick<KnownChild, "id" | "type" | "origin" | "isChecked"> {
  /** Differs from `id` if the mesh has answered with another task. */
  readonly taskId: string;
  /** Undefined if its data cannot be read. */
  readonly digest: string | undefined;
  isClaimed: boolean;
}

export interface Claim {
  readonly id: string;
  readonly origin: ChildOrigin;
}

/** The submissions of one type in one scope. */
interface Group {
  readonly unclaimed: Set<Child>;
  /** By the digest of their data. */
  readonly counts: Map<string, number>;
}

export class KnownChildren {
  readonly #run: Run;
  /** By their own IDs, and by those of the submissions that have adopted them. */
  readonly #byId = new Map<string, Child>();
  /** The children that a submission with another identity can adopt. */
  readonly #adoptable = new Map<string, Child[]>();
  /** By type and scope. */
  readonly #required = new Map<string, Child[]>();
  readonly #groups = new WeakMap<Scope, Map<string, Group>>();
  readonly #outsideSteps = new Set<string>();
  #idSum = 0;
  #isLoaded = false;
  #loading: Promise<void> | undefined;

  constructor(run: Run) {
    this.#run = run;
  }

  /** Identifies the set of children that the run has claimed outside steps. */
  get digest(): string {
    return this.#idSum.toString(36);
  }

  /** Returns a promise if there is more to read. */
  load(): Promise<unknown> | undefined {
    const { host, ledger } = this.#run;
    const loading = this.#run.load();
    if (loading !== undefined || this.#isLoaded || !ledger.hasChildren) return loading;
    return (this.#loading ??= host.store.knownChildren().then(({ children, shared }) => {
      for (const child of children) this.#add(child);
      for (const [id, taskId] of Object.entries(shared)) {
        const child = {
          id,
          taskId,
          type: "",
          digest: undefined,
          isChecked: false,
          isClaimed: false,
        };
        this.#byId.set(id, child).set(taskId, child);
      }
      this.#isLoaded = true;
    }));
  }

  find(id: string): Child | undefined {
    return this.#byId.get(id);
  }

  claim(scope: Scope, { request: { type, key, dataJson }, isDeduplicated }: ChildSpec): Claim {
    const digest = dataDigestOf(dataJson);
    const { counts } = this.#groupOf(scope, type);
    const occurrence = (counts.get(digest) ?? 0) + 1;
    if (key === undefined) counts.set(digest, occurrence);
    const identity =
      key === undefined
        ? `data ${JSON.stringify([scope.prefix, digest, occurrence])}`
        : `key ${key}`;
    const derivedId = this.#run.host.childId(type, identity);
    // A child without an origin comes from an earlier release. A key adopts the child that lacked one.
    const match = keyOf(type, digest, key === undefined ? undefined : scope.prefix);
    const child = this.#byId.get(derivedId) ?? this.#adopt(match);
    if (child !== undefined) {
      child.isClaimed = true;
      this.#byId.set(derivedId, child);
      this.#groupOf(child.origin ? scope : this.#run.top, type).unclaimed.delete(child);
    }
    const id = child?.id ?? derivedId;
    if (scope.step === undefined && !this.#outsideSteps.has(id)) {
      this.#outsideSteps.add(id);
      const hash = createHash("sha256").update(id).digest().readUIntBE(0, DIGEST_BYTES);
      this.#idSum = (this.#idSum + hash) % 256 ** DIGEST_BYTES;
    }
    const isKeyed = key !== undefined || isDeduplicated;
    return { id, origin: { scope: scope.prefix, digest, isKeyed } };
  }

  /** Whether a new child could stand for an earlier one that this scope has not submitted again, even if it now has a key. */
  mayReplace(scope: Scope, { request, isDeduplicated }: ChildSpec): boolean {
    return !isDeduplicated && this.#groupOf(scope, request.type).unclaimed.size > 0;
  }

  /** Whether the child was submitted with other data, before a rollback or a retry from a step. */
  isStale({ id, origin }: Claim): boolean {
    const child = this.#byId.get(id);
    const isChecked = child?.isChecked === true && this.#run.rollback === undefined;
    return isChecked && child.digest !== undefined && child.digest !== origin.digest;
  }

  /** Returns the ID of the task. */
  async submit({ request }: ChildSpec, { id, origin }: Claim, isInvoked = false): Promise<string> {
    const { ledger, host } = this.#run;
    if (!ledger.isDurable) await ledger.durable;
    if (ledger.isBroken) throw new Error("an earlier call could not be recorded");
    const task = await host.store.submit({ ...request, id, origin, isInvoked });
    const known = { id, type: request.type, origin, isRequired: !origin.isKeyed, isChecked: false };
    if (!this.#byId.has(id)) this.#add(known, task.id).isClaimed = true;
    this.#run.hasProgressed = true;
    return task.id;
  }

  #add({ data, isRequired, ...known }: KnownChild, taskId = known.id): Child {
    const { id, type, origin } = known;
    const digest = origin?.digest ?? (data === undefined ? undefined : dataDigestOf(data));
    const child = { ...known, taskId, digest, isClaimed: false };
    this.#byId.set(id, child);
    if (isRequired) addTo(this.#required, keyOf(type, origin?.scope ?? ""), child);
    if (origin?.isKeyed !== true) addTo(this.#adoptable, keyOf(type, digest, origin?.scope), child);
    return child;
  }

  #adopt(match: string): Child | undefined {
    const candidates = this.#adoptable.get(match) ?? [];
    while (candidates[0]?.isClaimed === true) candidates.shift();
    return candidates[0];
  }

  #groupOf(scope: Scope, type: string): Group {
    const groups = this.#groups.get(scope) ?? new Map<string, Group>();
    const group = groups.get(type) ?? {
      unclaimed: new Set(this.#required.get(keyOf(type, scope.prefix))),
      counts: new Map(),
    };
    this.#groups.set(scope, groups.set(type, group));
    return group;
  }
}

function keyOf(...parts: (string | undefined)[]): string {
  return JSON.stringify(parts);
}
