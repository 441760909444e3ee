// Iterates over a paginated listing as one sequence.

export interface Page<Item> {
  readonly items: readonly Item[];
  /** Cursor of the next page. Empty on the last page. */
  readonly next: string;
}

/** Yields every item in order. Pages are fetched on demand. */
export async function* itemsOf<Item>(
  fetchPage: (cursor: string) => Promise<Page<Item>>,
): AsyncGenerator<Item, void, void> {
  let cursor = "";
  do {
    const page = await fetchPage(cursor);
    yield* page.items;
    cursor = page.next;
  } while (cursor !== "");
}
