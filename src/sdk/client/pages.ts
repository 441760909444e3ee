// Iterates over a paginated listing as one sequence.

export interface Page<Item> {
  readonly items: readonly Item[];
  /** Cursor of the next page. Empty on the last page. */
  readonly next: string;
}

/** Yields every item in order. Pages are fetched on demand. */
export async function* itemsOf<Item>(
  fetchPage: (from: string) => Promise<Page<Item>>,
): AsyncGenerator<Item, void, void> {
  let from = "";
  do {
    const page = await fetchPage(from);
    yield* page.items;
    from = page.next;
  } while (from !== "");
}
