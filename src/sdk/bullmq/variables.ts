// A queue's variables and notices. Every value here is JSON.
import { VARIABLE_LIMITS } from "../../contract/input/variable-rules.js";
import {
  type VariableChange,
  VariableOutcome,
  type VariablePage,
  type VariableSelector,
} from "../../gen/mesh/v1/variable.js";
import type { Session } from "./session.js";

/** Names a variable of the queue, or one that is deleted with a task. */
export interface VariableName {
  readonly key: string;
  readonly taskId?: string;
}

export interface Stored<Value> {
  readonly key: string;
  readonly value: Value;
  readonly revision: number;
  readonly ttlMs: number | undefined;
}

export interface Page<Value> {
  readonly variables: readonly Stored<Value>[];
  readonly count: number;
  readonly nextAfter: string | undefined;
}

/** A key that is empty or ends in "/" selects every variable that starts with it. */
export interface Selector extends VariableName {
  /** Default: a full page. With 0, the variables are only counted. */
  readonly limit?: number;
  readonly after?: string | undefined;
}

/** The fields of a BullMQ event. */
export type Notice = Readonly<Record<string, string | number>>;

export interface Write {
  /** Without a revision the variable must exist, and with 0 it must not. */
  readonly conditions?: readonly (VariableName & { readonly revision?: number })[];
  /** An undefined value deletes the variable. */
  readonly changes?: readonly (VariableName & {
    readonly value: unknown;
    readonly ttlMs?: number | undefined;
    readonly keepsTtl?: boolean;
  })[];
  readonly notices?: readonly Notice[];
}

export interface WriteResult<Value> {
  readonly isWritten: boolean;
  readonly pages: readonly Page<Value>[];
}

export class Variables {
  readonly #session: Session;
  readonly #name: string;

  constructor(session: Session, meshQueue: string) {
    this.#session = session;
    this.#name = meshQueue;
  }

  async get<Value>({ key, taskId = "" }: VariableName): Promise<Stored<Value> | undefined> {
    const selectors = [{ key, taskId, isPrefix: false, after: "", limit: 0 }];
    const { pages } = await this.#session.call("readVariables", { name: this.#name, selectors });
    return pages.map(pageOf<Value>)[0]?.variables[0];
  }

  /** One page for each selector. */
  async read<Value>(selectors: readonly Selector[]): Promise<Page<Value>[]> {
    const pages: Page<Value>[] = [];
    while (pages.length < selectors.length) {
      const batch = selectors.slice(pages.length, pages.length + VARIABLE_LIMITS.items);
      const request = { name: this.#name, selectors: batch.map(selectorOf) };
      const response = await this.#session.call("readVariables", request);
      pages.push(...response.pages.map(pageOf<Value>));
    }
    return pages;
  }

  async count(...prefixes: readonly VariableName[]): Promise<number[]> {
    const pages = await this.read(prefixes.map((prefix) => ({ ...prefix, limit: 0 })));
    return pages.map(({ count }) => count);
  }

  /** The variables with a prefix, in the order of their keys. Reading stops once there are `maxCount`. */
  async list<Value>(prefix: Selector, maxCount = Infinity): Promise<Stored<Value>[]> {
    const found: Stored<Value>[] = [];
    let { after } = prefix;
    do {
      const limit = Math.min(maxCount - found.length, VARIABLE_LIMITS.items);
      const [page] = await this.read<Value>([{ ...prefix, after, limit }]);
      found.push(...(page?.variables ?? []));
      after = page?.nextAfter;
    } while (after !== undefined && found.length < maxCount);
    return found;
  }

  /** The keys of all variables of the queue itself. */
  async keys(): Promise<string[]> {
    return (await this.list({ key: "" })).map(({ key }) => key);
  }

  /** @param selectors read after the write, whether or not it took effect */
  async write<Value>(write: Write, ...selectors: readonly Selector[]): Promise<WriteResult<Value>> {
    const { conditions = [], changes = [], notices = [] } = write;
    const { outcome, pages } = await this.#session.call("writeVariables", {
      name: this.#name,
      write: {
        conditions: conditions.map((condition) => ({ taskId: "", ...condition })),
        changes: changes.map(changeOf),
        notices: notices.map((notice) => JSON.stringify(notice)),
      },
      selectors: selectors.map(selectorOf),
    });
    return {
      isWritten: outcome === VariableOutcome.WRITTEN,
      pages: pages.map(pageOf<Value>),
    };
  }

  /**
   * Writes a variable unless it has changed since it was read. Returns its state afterwards, in either case.
   */
  async replace<Value>(
    key: string,
    expected: Stored<Value> | undefined,
    change: Omit<NonNullable<Write["changes"]>[number], "key">,
  ): Promise<{ readonly isWritten: boolean; readonly current: Stored<Value> | undefined }> {
    const conditions = [{ key, revision: expected?.revision ?? 0 }];
    const write = { conditions, changes: [{ key, ...change }] };
    const { isWritten, pages } = await this.write<Value>(write, { key });
    return { isWritten, current: pages[0]?.variables[0] };
  }

  async delete(names: readonly VariableName[]): Promise<void> {
    for (let from = 0; from < names.length; from += VARIABLE_LIMITS.items) {
      const batch = names.slice(from, from + VARIABLE_LIMITS.items);
      await this.write({ changes: batch.map((name) => ({ ...name, value: undefined })) });
    }
  }

  async publish(...notices: readonly Notice[]): Promise<void> {
    await this.write({ notices });
  }
}

/** The key of one variable under a prefix. It never ends in "/", so it cannot be mistaken for a prefix. */
export function memberKey(prefix: string, member: string): string {
  return prefix + JSON.stringify(member);
}

export function memberOf(prefix: string, key: string): string {
  return JSON.parse(key.slice(prefix.length)) as string;
}

function selectorOf({ key, taskId = "", after = "", limit }: Selector): VariableSelector {
  return {
    key,
    taskId,
    after,
    isPrefix: key === "" || key.endsWith("/"),
    limit: limit ?? VARIABLE_LIMITS.items,
  };
}

function changeOf(change: NonNullable<Write["changes"]>[number]): VariableChange {
  const { key, taskId = "", value, ttlMs, keepsTtl = false } = change;
  const text = value === undefined ? undefined : JSON.stringify(value);
  return { key, taskId, value: text, ttlMs: ttlMs && Math.ceil(ttlMs), keepsTtl };
}

function pageOf<Value>({ variables, count, nextAfter }: VariablePage): Page<Value> {
  const parsed = variables.map(({ key, value, revision, ttlMs }) => ({
    key,
    value: JSON.parse(value) as Value,
    revision,
    ttlMs,
  }));
  return { variables: parsed, count, nextAfter };
}
