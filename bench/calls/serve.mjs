// Lets the benchmark time one interface's cases in this process. serve.py does the same for Python.
import { randomUUID } from "node:crypto";
import { createInterface } from "node:readline";

/**
 * A case is the timed call, or the result of `given`.
 * @template F the fixture
 * @typedef {((fixture: F) => unknown) | { prepare: (fixture: F) => Promise<() => unknown> }} Case
 */
/**
 * @template F
 * @typedef {Readonly<Record<string, Case<F>>>} Cases
 */

/** @type {(() => unknown)[]} */
const cleanUps = [];

/**
 * A case whose call needs something new each time. Only the call is timed.
 * @template F, T
 * @param {(fixture: F) => T} create
 * @param {(created: Awaited<T>, fixture: F) => unknown} call
 * @returns {Case<F>}
 */
export function given(create, call) {
  return {
    async prepare(fixture) {
      const created = await create(fixture);
      return () => call(created, fixture);
    },
  };
}

/** Runs `cleanUp` after the calls have been timed. @param {() => unknown} cleanUp */
export function defer(cleanUp) {
  cleanUps.push(cleanUp);
}

export function newName() {
  return `n${randomUUID()}`;
}

/**
 * @template T
 * @param {number} length
 * @param {(at: number) => T} create
 */
export function times(length, create) {
  return Array.from({ length }, (_, at) => create(at));
}

/**
 * Responds to the requests that side.ts sends.
 * @template F
 * @param {{ SIZED: Cases<F>, UNSIZED: Cases<F> }} cases
 * @param {(jobs: number) => Promise<F>} fixtureOf
 */
export async function serve({ SIZED, UNSIZED }, fixtureOf) {
  const cases = { ...SIZED, ...UNSIZED };
  /** @type {F} */
  let fixture;
  /** @type {(() => unknown)[]} */
  const prepared = [];
  /** @type {Record<string, (request: { jobs: number, name: string, calls: number }) => unknown>} */
  const commands = {
    list: () => ({ sized: Object.keys(SIZED), unsized: Object.keys(UNSIZED) }),
    async fill({ jobs }) {
      fixture = await fixtureOf(jobs);
    },
    async prepare({ name, calls }) {
      const one = cases[name];
      if (one === undefined) throw new Error(`unknown case: ${name}`);
      prepared.length = 0;
      while (prepared.length < calls)
        prepared.push("prepare" in one ? await one.prepare(fixture) : () => one(fixture));
    },
    async time() {
      const durationsMs = [];
      for (const call of prepared) {
        const startedMs = performance.now();
        await call();
        durationsMs.push(performance.now() - startedMs);
      }
      return { durationsMs };
    },
    async cleanUp() {
      for (const cleanUp of cleanUps.splice(0).toReversed()) await cleanUp();
    },
  };
  for await (const line of createInterface(process.stdin)) {
    const request = JSON.parse(line);
    let response;
    try {
      response = await commands[request.command]?.(request);
    } catch (error) {
      response = { error: String(error) };
    }
    process.stdout.write(`${JSON.stringify(response ?? {})}\n`);
  }
  process.exit();
}
