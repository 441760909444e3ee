// Processes a list. Each item has a scope of its own, so its names do not depend on the other items.
import { resolveCommand } from "../../../contract/workflow/rollback-plan.js";
import { CallKind, CallStatus, FactType } from "../../../gen/mesh/v1/workflow.js";
import { shorten } from "./names.js";
import { Operation, type Thrown } from "./operation.js";
import { Scope } from "./scope.js";

export class Each<Item> extends Operation {
  readonly #fn: (item: Item, index: number) => unknown;
  /** By their scopes. */
  readonly #items: ReadonlyMap<string, Item>;
  readonly #results: unknown[] = [];
  #firstFailure: (Thrown & { readonly index: number }) | undefined;

  constructor(
    scope: Scope,
    name: string,
    items: ReadonlyMap<string, Item>,
    fn: (item: Item, index: number) => unknown,
  ) {
    super(scope, CallKind.EACH);
    this.takeGivenName(name);
    this.#fn = fn;
    this.#items = new Map(
      Array.from(items, ([key, item]) => [`${shorten(`${this.name}/${key}`)}/`, item]),
    );
  }

  /** The items start immediately. Their calls are admitted after this one, so its fact precedes their effects. */
  async process(concurrency: number): Promise<void> {
    const remaining = [...this.#items].entries();
    const work = async (): Promise<void> => {
      for (const [index, [prefix, item]] of remaining) {
        if (this.run.isEnding || this.isDropped || !this.run.open.has(this)) return;
        await this.#processItem(prefix, item, index);
      }
    };
    await Promise.all(Array.from({ length: Math.min(concurrency, this.#items.size) }, work));
    this.run.turns.requests.push(this);
    this.run.turns.schedule();
  }

  override admit(): void {
    super.admit();
    if (this.recorded !== undefined && this.run.rollback === undefined) this.#checkMissing();
  }

  override start(): void {
    if (this.recorded?.status !== CallStatus.OPEN) this.record(FactType.STARTED);
  }

  poll(): () => void {
    const failure = this.#firstFailure;
    return () =>
      failure ? this.promise.rejectQuietly(failure.error) : this.promise.resolve(this.#results);
  }

  /** The items produce its outcome again in every replay. */
  protected override isReplayable(): boolean {
    return false;
  }

  /** The rest of an item's work would be lost. */
  #checkMissing(): void {
    const { ledger, host } = this.run;
    const item = ledger.calls.find(
      ({ kind, name, scope, status }) =>
        kind === CallKind.ITEM &&
        status === CallStatus.OPEN &&
        scope === `${this.name}/` &&
        !this.#items.has(`${name}/`),
    );
    if (item === undefined) return;
    this.run.stopAt(
      item,
      `item "${item.name}" is unfinished, but has left the list: read the list inside a step. To continue this task, put ` +
        `the item back and retry, or finish it yourself and run ${resolveCommand(host.taskId, item.name)} --done`,
    );
  }

  async #processItem(prefix: string, item: Item, index: number): Promise<void> {
    const { run } = this;
    const scope = new Scope(run, this.scope, prefix);
    const fields = { kind: CallKind.ITEM, name: prefix.slice(0, -1), scope: `${this.name}/` };
    let hasStarted = false;
    const isOpen = (): boolean =>
      hasStarted || run.ledger.find(CallKind.ITEM, fields.name)?.status === CallStatus.OPEN;
    scope.onStart = () => {
      if (!isOpen()) this.record(FactType.STARTED, fields);
      hasStarted = true;
    };
    run.items.add(scope);
    try {
      this.#results[index] = await scope.enter(() => this.#fn(item, index));
      if (isOpen() && run.isActive) this.record(FactType.COMPLETED, fields);
    } catch (error) {
      if (index < (this.#firstFailure?.index ?? Infinity)) this.#firstFailure = { error, index };
    }
    run.items.delete(scope);
    this.scope.unseen.push(...scope.unseen.splice(0));
    run.noteStray();
    run.turns.schedule();
  }
}
