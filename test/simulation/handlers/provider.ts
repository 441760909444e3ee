// A model of a service that honours idempotency keys, as payment providers and carriers do.

export interface Receipt {
  readonly id: string;
}

export class Provider {
  /** The effects in order, such as `charge` and `undo charge`. A repeated key adds none. */
  readonly ledger: string[] = [];
  /** The actions that nothing has reversed, by the ID of their receipt. */
  readonly active = new Map<string, string>();
  /** Calls that a real service would reject, or that would lose money. */
  readonly misuses: string[] = [];
  readonly #responses = new Map<string, Receipt & { readonly request: string }>();

  perform(action: string, key: string): Receipt {
    return this.#once(action, key, (id) => {
      this.ledger.push(action);
      this.active.set(id, action);
    });
  }

  reverse({ id }: Receipt, key: string): Receipt {
    return this.#once(`undo ${id}`, key, () => {
      this.ledger.push(`undo ${this.active.get(id)}`);
      if (!this.active.delete(id)) this.misuses.push(`${id} was reversed twice`);
    });
  }

  #once(request: string, key: string, act: (id: string) => void): Receipt {
    const known = this.#responses.get(key);
    const id = known?.id ?? `r_${this.#responses.size + 1}`;
    if (!/^[\da-f-]{36}$/.test(key)) this.misuses.push(`${request} has the key ${key}`);
    if (known === undefined) {
      this.#responses.set(key, { id, request });
      act(id);
    } else if (known.request !== request)
      this.misuses.push(`${request} has the key of ${known.request}`);
    return { id };
  }
}
