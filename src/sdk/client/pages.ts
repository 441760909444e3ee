// Goes through what nodes list page by page, as one list.

export interface Page<Item> {
  readonly items: readonly Item[];
  /** Where the next page begins; empty: this was the last one. */
  readonly next: string;
}

/** Every item, in order. A page is fetched when its first item is asked for. */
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
